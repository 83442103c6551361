package idemamqp

import "sync"

// running records which deliveries are in a handler, so that a handover can keep their copies. It
// spans all sessions of a Run, because a handler outlives a lost connection.
type running struct {
	mu  sync.Mutex // protects ids, and the openRuns of each delivery
	ids map[*Delivery]string
}

func (r *running) begin(d *Delivery, id string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d.openRuns++
	if id != "" {
		r.ids[d] = id
	}
}

func (r *running) end(d *Delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if d.openRuns = max(d.openRuns-1, 0); d.openRuns == 0 {
		delete(r.ids, d)
	}
}

// snapshot returns the ids of the running messages. A run that begins just after it may overlap a copy
// that the handover requeues. To refuse that run would also stop a Receiver that a handler calls.
func (r *running) snapshot() map[string]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ids := make(map[string]bool, len(r.ids))
	for _, id := range r.ids {
		ids[id] = true
	}
	return ids
}

package idemamqp

import "sync"

// running records which deliveries are in a handler, so that a handover can keep their copies. It
// spans all sessions of a Run, because a handler outlives a lost connection.
type running struct {
	mu      sync.Mutex // protects what follows
	ids     map[*Delivery]string
	stopped bool
}

// begin reports whether d may run. The Receiver may have decided on the run just before the stop, and
// a handover that has begun since then may have requeued a copy.
func (r *running) begin(d *Delivery, id string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.stopped && id != "" {
		r.ids[d] = id
	}
	return !r.stopped
}

func (r *running) end(d *Delivery) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.ids, d)
}

// stop returns the ids of the running messages. No run begins afterwards.
func (r *running) stop() map[string]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	ids := make(map[string]bool, len(r.ids))
	for _, id := range r.ids {
		ids[id] = true
	}
	return ids
}

package idemnats

import (
	"context"
	"errors"
	"reflect"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// clientPatience is how long after the expiry of a request the client's Fetch waits for a response.
const clientPatience = time.Second

// isWrapper reports whether a consumer's type isn't one of the client's, which are unexported.
func isWrapper(consumer jetstream.Consumer) bool {
	t := reflect.TypeOf(consumer)
	return t.Kind() != reflect.Pointer || t.Elem().PkgPath() != reflect.TypeFor[jetstream.Consumer]().PkgPath()
}

// wrapperPuller pulls through the Fetch of the user's wrapper, which may change or trace messages.
type wrapperPuller struct {
	conn     *nats.Conn
	consumer jetstream.Consumer
	maxBatch int // 0 until a fetch is late
}

// fit knows no sizes, since the Data of a wrapper's message may download or decrypt it.
func (p *wrapperPuller) fit(count int) int { return count }

func (p *wrapperPuller) pull(_ context.Context, req pullRequest, deliver func(jetstream.Msg)) error {
	opts := []jetstream.FetchOpt{jetstream.FetchMaxWait(req.Expires)}
	if req.Group != "" {
		opts = append(opts, jetstream.FetchPriorityGroup(req.Group))
	}
	if p.maxBatch > 0 {
		req.Batch = min(req.Batch, p.maxBatch)
	}
	sent, received := time.Now(), 0
	batch, err := p.consumer.Fetch(req.Batch, opts...)
	if err != nil {
		return err
	}
	for msg := range batch.Messages() {
		received++
		deliver(wrapperMsg{Msg: msg, header: msg.Headers()})
	}
	took, timeout := time.Since(sent), req.Expires+clientPatience
	p.resize(received, took, timeout)
	switch err := batch.Error(); {
	case errors.Is(err, jetstream.ErrPinIDMismatch):
		return nil
	case err == nil && received == 0 && took >= timeout:
		return errors.Join(errNoResponse, p.conn.LastError())
	default:
		return err
	}
}

// resize keeps a batch small enough to arrive in time. Since nats.go 1.56, Fetch gives up even while
// messages arrive. On a slow link, the messages that it drops would make each later fetch late too.
func (p *wrapperPuller) resize(received int, took, timeout time.Duration) {
	switch {
	case took >= timeout:
		p.maxBatch = max(1, received/2)
	case took < timeout/2 && received == p.maxBatch:
		p.maxBatch += (p.maxBatch + 1) / 2
	}
}

// wrapperMsg keeps the edits of restoreID, even if the wrapper builds its headers on each call.
type wrapperMsg struct {
	jetstream.Msg
	header nats.Header
}

func (m wrapperMsg) Headers() nats.Header { return m.header }

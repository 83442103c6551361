package idemnats

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/idem-go/idem/idemdlq"
	"github.com/idem-go/idem/internal/logging"
)

// streamView is what a redrive can see of a stream.
type streamView struct {
	config   jetstream.StreamConfig
	messages jetstream.Stream // nil if they can't be read
	missing  bool
}

// view looks a stream up, once for each redrive.
func (r *router) view(ctx context.Context, name string) (streamView, error) {
	view, known := r.views[name]
	if known || name == "" {
		return view, nil
	}
	view, err := openView(ctx, r.js, name)
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		view.missing = true
	case err == nil, errors.Is(err, jetstream.ErrInvalidStreamName):
	case !isDenied(err):
		return view, fmt.Errorf("reading stream %q: %w", name, err)
	case r.allowUnverified:
		logging.Log(ctx, nil, slog.LevelWarn, "idemnats: a redrive can't check that its messages keep their subjects", "stream", name,
			"hint", "allow $JS.API.STREAM.INFO and $JS.API.STREAM.MSG.GET for this stream, or a subject transform or mapping loses them")
	default:
		return view, fmt.Errorf("%w: checking that the message arrives needs $JS.API.STREAM.INFO and $JS.API.STREAM.MSG.GET of stream %q: %w",
			idemdlq.ErrRefused, name, err)
	}
	r.views[name] = view
	return view, nil
}

// openView returns as much as it has seen, also with an error.
func openView(ctx context.Context, js jetstream.JetStream, name string) (streamView, error) {
	ctx, cancel := untilDenied(ctx, js.Conn(), ".STREAM.INFO."+name, ".STREAM.MSG.GET."+name)
	defer cancel()
	stream, err := js.Stream(ctx, name)
	if err != nil {
		return streamView{}, cmp.Or(context.Cause(ctx), err)
	}
	readFromLeader(stream)
	config := stream.CachedInfo().Config
	if _, err := stream.GetMsg(ctx, 1); err != nil && !errors.Is(err, jetstream.ErrMsgNotFound) {
		return streamView{config: config}, cmp.Or(context.Cause(ctx), err)
	}
	return streamView{config: config, messages: stream}, nil
}

// consumer looks an origin's consumer up, once for each redrive. One that is deleted, or that the
// user may not see, has no filter.
func (r *router) consumer(ctx context.Context, view streamView, from origin) (jetstream.ConsumerConfig, error) {
	config, known := r.consumers[from]
	if known || view.messages == nil {
		return config, nil
	}
	ctx, cancel := untilDenied(ctx, r.js.Conn(), ".CONSUMER.INFO."+from.stream+"."+from.consumer)
	defer cancel()
	consumer, err := view.messages.Consumer(ctx, from.consumer)
	switch {
	case err == nil:
		config = consumer.CachedInfo().Config
	case errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrNotPullConsumer),
		errors.Is(err, jetstream.ErrInvalidConsumerName):
	case isDenied(cmp.Or(context.Cause(ctx), err)):
		logging.Log(ctx, nil, slog.LevelWarn, "idemnats: a redrive can't check that its messages pass their consumer's filter",
			"stream", from.stream, "consumer", from.consumer, "hint", "allow $JS.API.CONSUMER.INFO for this consumer")
	default:
		return config, fmt.Errorf("reading consumer %q: %w", from.consumer, err)
	}
	r.consumers[from] = config
	return config, nil
}

// isDenied is also true of an API that the account hasn't imported.
func isDenied(err error) bool {
	return errors.Is(err, nats.ErrPermissionViolation) || errors.Is(err, nats.ErrNoResponders)
}

// verify returns an error if a message was stored where its consumer doesn't get it. A client can't
// see the server's subject mappings, so it has to read the message back.
func (r *router) verify(ctx context.Context, to route, ack *jetstream.PubAck, from origin, data []byte) error {
	view, err := r.view(ctx, ack.Stream)
	if err != nil || view.messages == nil {
		return err
	}
	msg, err := view.messages.GetMsg(ctx, ack.Sequence)
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound): // the stream removes what is acked
		return nil
	case err != nil:
		return fmt.Errorf("reading it back: %w", err)
	case msg.Subject == to.stored, !bytes.Equal(msg.Data, data): // other data: the ack is of a namesake in another domain
		return nil
	}
	if ack.Stream == from.stream {
		consumer, err := view.messages.Consumer(ctx, from.consumer)
		if err != nil {
			return fmt.Errorf("checking that consumer %q gets %q: %w", from.consumer, msg.Subject, err)
		}
		if selects(consumer.CachedInfo().Config, msg.Subject) {
			return nil
		}
	}
	return fmt.Errorf("%w: a subject mapping or transform has stored it as %q at %s@%d, where consumer %q doesn't get it",
		idemdlq.ErrRefused, msg.Subject, ack.Stream, ack.Sequence, from.consumer)
}

// selects reports whether the filters of a consumer let a subject through.
func selects(config jetstream.ConsumerConfig, subject string) bool {
	if len(config.FilterSubjects) == 0 {
		return overlap(cmp.Or(config.FilterSubject, ">"), subject)
	}
	return slices.ContainsFunc(config.FilterSubjects, func(filter string) bool { return overlap(filter, subject) })
}

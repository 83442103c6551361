package idemnats

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var errNotStored = errors.New("the stream has not stored the message, but remembers its id from an earlier attempt")

// store publishes msg, and succeeds only if the stream has stored it or a message with its id.
//
// A replicated stream of NATS 2.10 remembers the id of a message that it has refused or is still
// replicating. It confirms the next attempt as a duplicate, with the sequence 0.
func store(ctx context.Context, js jetstream.JetStream, msg *nats.Msg, opts ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	ack, err := js.PublishMsg(ctx, msg, opts...)
	switch {
	case hasCode(err, codeDuplicateInProcess):
		return nil, fmt.Errorf("%w: %w", errNotStored, err)
	case err != nil:
		return nil, err
	case ack == nil || ack.Sequence == 0:
		return nil, errNotStored
	default:
		return ack, nil
	}
}

// readFromLeader makes GetMsg ask the stream's leader. A direct get may come from a replica that lags,
// and the client takes an empty message with a header Status for an error.
func readFromLeader(stream jetstream.Stream) { stream.CachedInfo().Config.AllowDirect = false }

// consumerSubject returns the subject for a request about a consumer. The names are the server's,
// which differ from the caller's if a wrapper of js changes them.
func consumerSubject(js jetstream.JetStream, operation string, consumer *jetstream.ConsumerInfo) string {
	opts := js.Options()
	prefix := strings.TrimSuffix(cmp.Or(opts.APIPrefix, jetstream.DefaultAPIPrefix), ".")
	if opts.Domain != "" {
		prefix = "$JS." + opts.Domain + ".API"
	}
	return prefix + ".CONSUMER." + operation + "." + consumer.Stream + "." + consumer.Name
}

// requestUnpin is Stream.UnpinConsumer, without the permission that getting a Stream needs.
func requestUnpin(ctx context.Context, js jetstream.JetStream, consumer *jetstream.ConsumerInfo, group string) error {
	request, err := json.Marshal(map[string]string{"group": group})
	if err != nil {
		return err
	}
	msg, err := js.Conn().RequestWithContext(ctx, consumerSubject(js, "UNPIN", consumer), request)
	if err != nil {
		return err
	}
	var response struct {
		Error *jetstream.APIError `json:"error"`
	}
	if err := json.Unmarshal(msg.Data, &response); err != nil || response.Error == nil {
		return err
	}
	return response.Error
}

// clientTimeouts hides the deadline of a context, which still ends then. The client applies its
// timeout only without a deadline, so one request that gets no response would use up all the time.
type clientTimeouts struct{ context.Context } //nolint:containedctx // it is a context

func (clientTimeouts) Deadline() (time.Time, bool) { return time.Time{}, false }

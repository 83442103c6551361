package idemkafka

import (
	"context"
	"net"
	"reflect"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl"
)

// soloClient writes one record at a time, and leaves it to the broker to refuse a record for its
// size. It is not safe for concurrent use.
type soloClient struct {
	*kgo.Client
	compressor *compressor
}

// newSoloClient returns a client that connects, partitions and compresses like the given one, but
// has neither its group nor its hooks.
func newSoloClient(like *kgo.Client, more ...kgo.Opt) (*soloClient, error) {
	maxRequest := optValue[int32](like, kgo.BrokerMaxWriteBytes)
	compressor := &compressor{usual: optValue[kgo.Compressor](like, kgo.WithCompressor)}
	opts := []kgo.Opt{
		kgo.SeedBrokers(optValue[[]string](like, kgo.SeedBrokers)...),
		kgo.Dialer(optValue[func(context.Context, string, string) (net.Conn, error)](like, kgo.Dialer)), // includes TLS
		kgo.SASL(optValue[[]sasl.Mechanism](like, kgo.SASL)...),
		kgo.ClientID(optValue[string](like, kgo.ClientID)),
		kgo.MaxVersions(optValue[*kversion.Versions](like, kgo.MaxVersions)),
		kgo.RetryBackoffFn(optValue[func(int) time.Duration](like, kgo.RetryBackoffFn)),
		kgo.MetadataMinAge(optValue[time.Duration](like, kgo.MetadataMinAge)),
		kgo.MetadataMaxAge(optValue[time.Duration](like, kgo.MetadataMaxAge)),
		kgo.RecordPartitioner(optValue[kgo.Partitioner](like, kgo.RecordPartitioner)),
		kgo.BrokerMaxWriteBytes(maxRequest),
		kgo.ProducerBatchMaxBytes(maxRequest),
		kgo.ProducerLinger(0),
		kgo.DisableClientMetrics(), // or Close waits a second for a broker that is gone
		kgo.WithCompressor(compressor),
	}
	if optValue[bool](like, kgo.DisableIdempotentWrite) {
		opts = append(opts, kgo.DisableIdempotentWrite())
	}
	if optValue[bool](like, kgo.AllowAutoTopicCreation) {
		opts = append(opts, kgo.AllowAutoTopicCreation())
	}
	client, err := kgo.NewClient(append(opts, more...)...)
	if err != nil {
		return nil, err
	}
	return &soloClient{client, compressor}, nil
}

// write compresses harder only while the broker refuses the record's size, since the topic's other
// readers may not know another codec.
func (c *soloClient) write(ctx context.Context, r *kgo.Record) error {
	// A record that an earlier call has stopped waiting for must not share this one's batch.
	if err := c.Flush(ctx); err != nil {
		return err
	}
	for codec := usualCodec; ; codec++ {
		c.compressor.codec.Store(codec)
		if err := send(ctx, c.Client, r)[0]; !isTooLarge(err) || codec == zstdCodec {
			return err
		}
	}
}

// produceHooks returns the hooks with which a client intercepts the records that it produces, such
// as one that encrypts them. They hide their other methods, which expect a single client.
func produceHooks(client *kgo.Client) kgo.Opt {
	var hooks []kgo.Hook
	for _, hook := range reflect.ValueOf(client.OptValue(kgo.WithHooks)).Seq2() { // a slice of an unexported type
		if h, ok := hook.Interface().(kgo.HookProduceRecordBuffered); ok {
			hooks = append(hooks, struct{ kgo.HookProduceRecordBuffered }{h})
		}
		if h, ok := hook.Interface().(kgo.HookProduceRecordUnbuffered); ok {
			hooks = append(hooks, struct {
				kgo.HookProduceRecordUnbuffered
			}{h})
		}
	}
	return kgo.WithHooks(hooks...)
}

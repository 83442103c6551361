package idemkafka

import (
	"net"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Opts returns the options that the client needs. Give them last, since a later option replaces
// an earlier one:
//
//	client, err := kgo.NewClient(append(yours, source.Opts()...)...)
//
// They make the client skip aborted transactions, and wait for open ones. To change that, put
// kgo.FetchIsolationLevel after them.
//
// The source commits by itself, and uses the client's callbacks for partitions. A source is for one
// client. Close that after Consume has returned: this commits what is settled.
func (s *Source) Opts() []kgo.Opt { return append(fetchOpts(), s.requiredOpts()...) }

// fetchOpts are defaults that a program may replace.
func fetchOpts() []kgo.Opt {
	return []kgo.Opt{
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), // an aborted record would use up its id
		kgo.FetchMaxWait(250 * time.Millisecond),     // what is resumed waits for the end of a fetch
	}
}

func (s *Source) requiredOpts() []kgo.Opt {
	return []kgo.Opt{
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.KeepControlRecords(), // to commit past them
		kgo.OnPartitionsAssigned(s.onAssigned),
		kgo.OnPartitionsRevoked(s.onRevoked),
		kgo.OnPartitionsLost(s.onLost),
		kgo.OnOffsetsFetched(s.onFetched),
		kgo.WithHooks(hooks{s}),
	}
}

// hooks keeps the client's hooks out of Source's methods.
type hooks struct{ source *Source }

func (h hooks) OnNewClient(client *kgo.Client) { h.source.setClient(client) }

func (h hooks) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	h.source.health.connected(broker, err)
}

func (h hooks) OnBrokerRead(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if k := kmsg.Key(key); err == nil && (k == kmsg.JoinGroup || k == kmsg.Heartbeat || k == kmsg.ConsumerGroupHeartbeat) {
		h.source.health.coordinator.Store(new(broker.NodeID))
	}
}

func (h hooks) OnBrokerThrottle(_ kgo.BrokerMetadata, pause time.Duration, _ bool) {
	h.source.health.throttled(pause)
}

func (s *Source) setClient(client *kgo.Client) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.client != nil {
		s.fail(invalid("two clients were made with the Opts of one source"))
		return
	}
	s.client, s.producer = client, newProducer(client, s.logger)
	s.group = optValue[string](client, kgo.ConsumerGroup)
	s.topics = strings.Join(optValue[[]string](client, kgo.ConsumeTopics), ",")
	s.revokeWait = min(s.revokeWait, optValue[time.Duration](client, kgo.RebalanceTimeout)/4*3)
	for _, callback := range [][2]any{
		{kgo.OnPartitionsAssigned, s.onAssigned}, {kgo.OnPartitionsRevoked, s.onRevoked},
		{kgo.OnPartitionsLost, s.onLost}, {kgo.OnOffsetsFetched, s.onFetched},
	} {
		if reflect.ValueOf(client.OptValue(callback[0])).Pointer() != reflect.ValueOf(callback[1]).Pointer() {
			s.fail(invalid("the client has other callbacks for partitions: give it the source's Opts last"))
		}
	}
	if s.deadLetters != "" && subscribes(client, s.deadLetters) {
		s.fail(s.errOwnDeadLetters())
	}
}

func (s *Source) errOwnDeadLetters() error {
	return invalid("the client consumes its dead-letter topic %q, so a rejected record would come back forever: "+
		"leave it out of kgo.ConsumeTopics, or name it in kgo.ConsumeExcludeTopics", s.deadLetters)
}

// subscribes reports whether the client's options make it consume a topic.
func subscribes(client *kgo.Client, topic string) bool {
	topics := optValue[[]string](client, kgo.ConsumeTopics)
	if !optValue[bool](client, kgo.ConsumeRegex) {
		return slices.Contains(topics, topic)
	}
	matches := func(pattern string) bool {
		ok, _ := regexp.MatchString(pattern, topic) // the client has compiled it
		return ok
	}
	return slices.ContainsFunc(topics, matches) && !slices.ContainsFunc(optValue[[]string](client, kgo.ConsumeExcludeTopics), matches)
}

// optValue returns the client's setting for an option, which is named by its function.
func optValue[T any](client *kgo.Client, option any) T {
	value, _ := client.OptValue(option).(T)
	return value
}

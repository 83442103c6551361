//go:build unix

// Package steady measures the SQL stores once their claims expire as fast as new ones come. It
// counts pages and bytes, which a busy machine doesn't change. Run it with -benchtime 1x.
package steady

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemoutbox"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/testkit"
)

const (
	batchSize = 100
	// spacing is the time between two messages, and between the ends of two claims.
	spacing = time.Millisecond
)

var quiet = slog.New(slog.DiscardHandler)

func init() { slog.SetDefault(quiet) } // handlers that write nothing are warned of

var servers = []struct {
	name  string
	start func(testing.TB) *server
}{{"PostgreSQL", startPostgres}, {"MariaDB", startMariaDB}, {"MySQL", startMySQL}}

// TestSteadyState is the benchmark's small form.
func TestSteadyState(t *testing.T) {
	testkit.Long(t)
	for _, kind := range servers[:testkit.ByTier(2, 2, 3)] {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s := kind.start(t)
			s.fill(10_000)
			small := s.steady(s.inbox, 1000)
			s.fill(100_000)
			defer s.openSnapshot()()
			s.deleteClaims(50_000)
			assert.Less(t, s.pagesOfAnEmptyPurge(), 20.0, "pages of an empty purge")
			assert.Less(t, s.steady(s.inbox, 1000).touched, 2*small.touched, "pages of a message")
		})
	}
}

func BenchmarkSteadyState(b *testing.B) {
	claims, messages := 3_000_000, 10_000
	if testing.Short() {
		claims, messages = 1000, batchSize
	}
	for _, kind := range servers {
		b.Run(kind.name, func(b *testing.B) {
			s := kind.start(b)
			for range testkit.Rounds(b) {
				s.report(b, claims, messages)
			}
		})
	}
}

func (s *server) report(b *testing.B, claims, messages int) {
	report := func(name string, c cost) {
		b.ReportMetric(c.touched, name+"-touched")
		b.ReportMetric(c.read, name+"-read")
		b.ReportMetric(c.wal, name+"-wal")
	}
	workloads := map[string]func(int){"inbox": s.inbox, "batch": s.batchInbox, "guard": s.guard}
	for name, write := range workloads {
		s.fill(0)
		b.ReportMetric(s.bytesOf(write, 2*messages), name+"-bytes")
	}
	report("outbox", s.measure(messages, func() { s.relay(messages) }))
	if s.driver == "pgx" {
		for name, id := range map[string]string{"random": "gen_random_uuid()", "ordered": "lpad(to_hex(n), 32, '0')::uuid"} {
			bytes, cost := s.byHand(id, claims, messages)
			b.ReportMetric(bytes, name+"-bytes")
			report(name, cost)
		}
	}

	ordered := func(name string, id func(int64) (idem.Identity, error)) {
		for _, workload := range []string{"inbox", "batch"} {
			bytes, cost := s.ordered(id, workloads[workload], claims, messages)
			b.ReportMetric(bytes, workload+"-"+name+"-bytes")
			report(workload+"-"+name, cost)
		}
	}
	ordered("UUIDv7", uuidV7)
	if s.driver == "pgx" {
		ordered("Kafka", kafkaID)
	}

	s.fill(claims / 10)
	report("tenth", s.steady(s.inbox, messages))
	s.fill(claims)
	if s.driver == "pgx" { // InnoDB removes deleted rows at once
		s.deleteClaims(claims * 16 / 100) // too few for autovacuum
	}
	report("purge", s.emptyPurge())
	for name, write := range workloads {
		report(name, s.steady(write, messages))
	}
	b.ReportMetric(s.purgedToWritten(2*messages), "purged/written")

	defer s.openSnapshot()()
	s.deleteClaims(claims * 16 / 100)
	report("snapshot-purge", s.emptyPurge())
	report("snapshot", s.steady(s.inbox, messages))
}

// cost is in pages that were touched, pages that weren't in the buffers, and bytes of WAL.
type cost struct{ touched, read, wal float64 }

func (s *server) count() (c cost) {
	require.NoError(s.t, s.admin.QueryRow(s.counters).Scan(&c.touched, &c.read, &c.wal))
	return c
}

// measure returns the cost of run, divided by n.
func (s *server) measure(n int, run func()) cost {
	s.exec(s.checkpoint)
	s.settle()
	before := s.count()
	run()
	s.settle()
	after := s.count()
	return cost{(after.touched - before.touched) / float64(n), (after.read - before.read) / float64(n), (after.wal - before.wal) / float64(n)}
}

func (s *server) fill(claims int) {
	s.exec("TRUNCATE idem_claims")
	if claims > 0 {
		s.exec(fmt.Sprintf(s.load, claims))
	}
	s.restart()
}

// restart begins with a new store, whose first purge reads the whole index of deleted claims.
func (s *server) restart() {
	s.open()
	s.purge()
}

// bytesOf returns by how much the tables grow for a message, before any vacuum.
func (s *server) bytesOf(write func(int), n int) float64 {
	size := func() float64 {
		s.exec(s.analyze)
		return s.number(s.size)
	}
	before := size()
	write(n)
	return (size() - before) / float64(n)
}

// steady returns the cost of a message while as many claims expire.
func (s *server) steady(write func(int), n int) cost {
	s.exec(fmt.Sprintf(s.add, n, 0, spacing.Microseconds()))
	return s.paced(write, n)
}

// paced returns the cost of one of n messages. A slow machine only makes the messages late.
func (s *server) paced(write func(int), n int) cost {
	return s.measure(n, func() {
		began := time.Now()
		for sent := 0; sent < n; sent += batchSize {
			time.Sleep(time.Until(began.Add(time.Duration(sent+batchSize) * spacing))) // as fast as claims expire
			write(batchSize)
		}
	})
}

// emptyPurge takes the best of three rounds, since InnoDB's counters include its background work.
func (s *server) emptyPurge() cost {
	const purges = 20
	rounds := make([]cost, 3)
	for i := range rounds {
		rounds[i] = s.measure(purges, func() {
			for range purges {
				s.purge()
			}
		})
	}
	return slices.MinFunc(rounds, func(a, b cost) int { return cmp.Compare(a.touched, b.touched) })
}

// pagesOfAnEmptyPurge doesn't depend on the machine's speed. An idle InnoDB touches 130 pages each
// second, so its purges are counted one by one. PostgreSQL's counters lag too much for that.
func (s *server) pagesOfAnEmptyPurge() float64 {
	if s.driver == "pgx" {
		return s.emptyPurge().touched
	}
	s.settle()
	pages := make([]float64, 21)
	for i := range pages {
		before := s.count()
		s.purge()
		pages[i] = s.count().touched - before.touched
	}
	slices.Sort(pages)
	return pages[len(pages)/2]
}

// purgedToWritten runs BatchInbox at full speed beside a backlog of expired claims.
func (s *server) purgedToWritten(n int) float64 {
	backlog := 4 * n
	s.exec(fmt.Sprintf(s.add, backlog, 0, 0))
	s.batchInbox(n)
	return (float64(backlog) - s.number("SELECT count(*) FROM idem_claims WHERE "+s.expired)) / float64(n)
}

// byHand measures the smallest table that could replace idem's, written and purged in batches. The nth
// row has the time n.
func (s *server) byHand(id string, rows, n int) (bytes float64, c cost) {
	s.exec("CREATE TABLE handled (id uuid PRIMARY KEY, at timestamptz NOT NULL); CREATE INDEX ON handled USING brin (at)")
	defer s.exec("DROP TABLE handled")
	written := 0
	write := func(n int) {
		s.exec(fmt.Sprintf("INSERT INTO handled SELECT %s, to_timestamp(n) FROM generate_series(%d, %d) n ON CONFLICT DO NOTHING", id, written+1, written+n))
		written += n
	}
	bytes = s.bytesOf(write, rows)
	s.exec("SELECT brin_summarize_new_values('handled_at_idx'); ANALYZE handled")
	return bytes, s.measure(n, func() {
		for range n / batchSize {
			write(batchSize)
			s.exec(fmt.Sprintf("DELETE FROM handled WHERE at <= to_timestamp(%d)", written-rows))
		}
	})
}

// message is a delivery that only has an id.
type message struct {
	idem.Delivery
	id idem.Identity
}

func (m *message) Identity() (idem.Identity, error) { return m.id, nil }
func (*message) Settled() idem.Outcome              { return idem.Unsettled }
func (*message) Lost() bool                         { return false }

func randomID() (idem.Identity, error) { return idem.ID(rand.Text()), nil }

// send has workers handle n new messages.
func (s *server) send(n, workers int, handle func(context.Context, *message) error) {
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for range n / workers {
				id, err := s.nextID()
				assert.NoError(s.t, err)
				assert.NoError(s.t, handle(s.t.Context(), &message{id: id}))
			}
		})
	}
	group.Wait()
}

func (s *server) inbox(n int) {
	s.send(n, 4, idemstore.Inbox(s.runner, "billing", func(context.Context, *message) error { return nil }))
}

func (s *server) batchInbox(n int) {
	s.send(n, min(n, 4*batchSize), idemstore.BatchInbox(s.runner, "billing", func(context.Context, []*message) error { return nil }, idem.BatchOptions{}))
}

func (s *server) guard(n int) {
	guard, err := idemstore.NewGuard(s.store, "billing", idemstore.FailClosed(), idemstore.WithCallTimeout(5*time.Second))
	require.NoError(s.t, err)
	s.send(n, 4, func(ctx context.Context, m *message) error {
		_, err := idem.Do(ctx, guard, m.id, func(context.Context) error { return nil })
		return err
	})
	require.NoError(s.t, guard.Close(s.t.Context()))
}

// relay enqueues n events of 256 bytes, each in a transaction of its own, and has them published.
func (s *server) relay(n int) {
	confirm := func(_ context.Context, msgs []idemoutbox.Message) []error { return make([]error, len(msgs)) }
	relay := &idemoutbox.Relay{Store: s.outbox, Publisher: idemoutbox.PublisherFunc(confirm), Drain: testkit.Patience}
	stop := testkit.Start(s.t, relay.Run)
	s.send(n, 4, func(ctx context.Context, m *message) error {
		_, err := s.runner.Run(ctx, idemstore.Claim{}, time.Hour, func(ctx context.Context) ([]byte, error) {
			return nil, s.enqueuer.Enqueue(ctx, idemoutbox.Message{Topic: "billed", Key: m.id.ID, Body: make([]byte, 256)})
		})
		return err
	})
	require.NoError(s.t, stop())
}

//go:build slow && unix

package failover

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/internal/testkit"
)

// rows is the table of docs/failover.md. Each row stays on one line, which manual_test.go reads.
var rows = []struct {
	client string
	start  func(*testing.T) system
}{
	{"pgxpool", pgxpoolHosts("target_session_attrs=read-write&connect_timeout=2&pool_ping_timeout=1s")},
	{"pgx's stdlib", stdlibHosts("target_session_attrs=read-write&connect_timeout=2", SetConnMaxIdleTime(20*time.Second))},
	{"MySQL", mysqlAddress("timeout=2s&readTimeout=15s&writeTimeout=15s", SetConnMaxIdleTime(20*time.Second))},
	{"MongoDB", mongoReplicaSet("connectTimeoutMS=5000")},
	{"mongos", mongoRouters("connectTimeoutMS=5000", "transactionLifetimeLimitSeconds=20")},
	{"RabbitMQ", rabbitNodes("connection_timeout=5000")},
	{"Kafka", kafkaCluster()},
	{"NATS", natsServers(nats.MaxReconnects(-1), nats.PingInterval(5*time.Second))},
	{"Redis Cluster", redisCluster(redis.ClusterOptions{ContextTimeoutEnabled: true, ClusterStateReloadInterval: 5 * time.Second})},
}

const (
	orders   = 200
	deadline = 2 * time.Minute // twice the promise, for a busy machine
)

// system is a database and a broker, one of which has the fault.
type system struct {
	openDatabase func(outbox string) database
	broker       broker
	fault        fault
}

// fault is the death of a machine, which stays silent until the test ends.
type fault struct {
	silence       func()
	awaitRecovery func() // returns when another machine has taken over
}

// Only the rows of PostgreSQL, MySQL and NATS miss the deadline without their settings. Some others are merely slower.
func TestWorkResumesWhenAMachineGoesSilent(t *testing.T) {
	for _, row := range rows {
		t.Run(row.client, func(t *testing.T) {
			t.Parallel()
			s := row.start(t)
			old, fresh := newReplica(t, "old", s, orders), newReplica(t, "new", s, orders)
			// After a burst, the quiet replica gets one message, which alone has to get past all dead connections.
			quiet := newReplica(t, "quiet", s, 50)
			quiet.start()
			old.start()
			quiet.send(0, 49)
			old.send(0, 50)
			quiet.await(49, time.Now())
			old.await(50, time.Now())

			old.send(50, 100)
			testkit.Receive(t, "a handler is in its transaction", old.paused)
			s.fault.silence()
			silenced := time.Now()
			close(old.resume)
			s.fault.awaitRecovery()
			recovered := time.Now()
			t.Logf("the cluster has recovered after %.0f s", recovered.Sub(silenced).Seconds())

			old.send(100, orders) // only now, so that the consumer can't have fetched them before
			quiet.send(49, 50)
			close(fresh.resume)
			fresh.start()
			fresh.send(0, orders)
			for _, r := range []*replica{old, quiet, fresh} {
				r.await(r.orders, recovered)
				t.Logf("the %s replica has caught up: messages %.0f s, events %.0f s, requests %.0f s later",
					r.name, r.handled.secondsAfter(recovered), r.published.secondsAfter(recovered), r.responded.secondsAfter(recovered))
			}
			for _, r := range []*replica{old, quiet, fresh} {
				require.NoError(t, r.stop())
				r.checkCounts(fresh.db)
			}
		})
	}
}

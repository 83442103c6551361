package kafkaserver

import (
	"strings"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
)

func TestBrokersComeBack(t *testing.T) {
	testkit.Slow(t)
	c := Start(t, Shared(t).Version, 2, "broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=500")
	c.Stop(0)
	c.Restart(0)
	c.Kill(1)
	c.Restart(1)
	out, err := c.Version.Java(t, "org.apache.kafka.tools.TopicCommand", "--bootstrap-server", c.Brokers[0],
		"--create", "--topic", "orders", "--replication-factor", "2").CombinedOutput()
	if err != nil || !strings.Contains(string(out), "Created topic orders") {
		t.Fatalf("a topic on both brokers: %v\n%s", err, out)
	}
}

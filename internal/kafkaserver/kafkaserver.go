// Package kafkaserver gives tests Apache Kafka: the broker that scripts/servers has started, or a
// cluster of their own.
package kafkaserver

import (
	"cmp"
	"context"
	_ "embed" // for the files that scripts/servers reads too
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/idem-go/idem/internal/testkit"
)

var (
	//go:embed server.properties
	commonProperties string
	//go:embed java.options
	javaOptions string
)

// Version is a release of Kafka, by its name in scripts/servers.
type Version string

// The releases that scripts/servers installs. Only 4.4 has share groups and the protocol of KIP-848.
const (
	Kafka44 Version = "kafka44"
	Kafka39 Version = "kafka39"
)

// Addresses tells how to reach a cluster.
type Addresses struct {
	Version Version
	// Brokers need no login, and allow everything.
	Brokers []string
	// SASLBrokers want SCRAM-SHA-256 and check ACLs. Tests create their users through Brokers.
	SASLBrokers []string
}

// HasShared reports whether there is a shared broker, for tests that otherwise run on a fake.
func HasShared() bool { return os.Getenv("IDEM_KAFKA_BROKERS") != "" }

// Shared returns the broker that all tests share, or skips the test. Tests name their topics, groups
// and users with testkit.Name.
func Shared(t testing.TB) Addresses {
	t.Helper()
	if !HasShared() {
		t.Skip("IDEM_KAFKA_BROKERS is not set: run make test-servers SERVERS=kafka44")
	}
	return Addresses{
		Version:     cmp.Or(Version(os.Getenv("IDEM_KAFKA_VERSION")), Kafka44),
		Brokers:     strings.Split(os.Getenv("IDEM_KAFKA_BROKERS"), ","),
		SASLBrokers: strings.Split(os.Getenv("IDEM_KAFKA_SASL_BROKERS"), ","),
	}
}

// Java returns a command that runs a class of Kafka's jars, such as org.apache.kafka.tools.TopicCommand.
// It is killed when the test ends, after the cleanups that are registered later.
func (v Version) Java(t testing.TB, class string, args ...string) *exec.Cmd {
	t.Helper()
	cache := cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache"))
	home := filepath.Join(cache, "idem", "servers", string(v))
	java, err := exec.LookPath(filepath.Join(home, "bin", "java"))
	if err != nil {
		testkit.Missing(t, string(v), err, "run scripts/servers install "+string(v))
	}
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(cancel)
	classPath := filepath.Join(home, "libs", "*")
	return exec.CommandContext(ctx, java, slices.Concat(strings.Fields(javaOptions), []string{"-cp", classPath, class}, args)...)
}

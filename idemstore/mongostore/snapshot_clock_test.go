package mongostore

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"go.mongodb.org/mongo-driver/v2/mongo"

	"github.com/idem-go/idem/internal/testkit"
)

// The test's end also shows that no goroutine outlives the client.
func TestWhichCommandARunWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Log
		var begun testkit.List
		responses := make(chan error)
		clock := clusterClock{askShards: func() error { return <-responses }, logger: log.Logger()}
		ask := func(runs int) {
			for range runs {
				go func() { assert.NoError(t, clock.catchUp(t.Context())); begun.Add("") }()
				synctest.Wait()
			}
		}
		respond := func(err error) { responses <- err; synctest.Wait() }

		ask(3)
		respond(nil)
		assert.Len(t, begun.Items(), 1, "two runs have asked after the command began")
		respond(nil)
		assert.Len(t, begun.Items(), 3, "they share the next one")

		ask(2)
		respond(context.DeadlineExceeded)
		respond(context.DeadlineExceeded)
		ask(1)
		assert.Len(t, begun.Items(), 6, "no run waits in an outage")
		assert.Len(t, log.Lines("WARN"), 1)

		respond(nil)
		ask(1)
		assert.Len(t, begun.Items(), 6, "the probe has ended the outage")
		respond(context.DeadlineExceeded)
		respond(mongo.ErrClientDisconnected)
	})
}

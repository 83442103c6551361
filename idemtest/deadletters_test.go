package idemtest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDeadLettersThatFollowTheRules(t *testing.T) {
	t.Parallel()
	TestDeadLetters(t, func(t testing.TB) DeadLetterSetup[*topicDelivery] { return newToyDeadLetters(t, letterFaults{}) })
}

func TestWrongDeadLettersFail(t *testing.T) {
	t.Parallel()
	type check = deadLetterCheck[*topicDelivery]
	for name, test := range map[string]struct {
		faults letterFaults
		check  func(*check)
	}{
		"a refused letter counts as stored":  {letterFaults{dropsWhenFull: true}, (*check).full},
		"the id changes":                     {letterFaults{changesID: true}, (*check).unchanged},
		"the body changes":                   {letterFaults{changesBody: true}, (*check).unchanged},
		"the headers are lost":               {letterFaults{dropsHeaders: true}, (*check).unchanged},
		"another group runs it again":        {letterFaults{changesID: true}, (*check).otherGroup},
		"it deletes before a refused write":  {letterFaults{deletesFirst: true}, (*check).failedRedrives},
		"failures use up the delivery limit": {letterFaults{countsLooks: true}, (*check).failedRedrives},
		"it deletes what isn't confirmed":    {letterFaults{trustsSilence: true}, (*check).cutRequests},
		"a repeated move runs twice":         {letterFaults{changesID: true}, (*check).cutResponses},
		"two redrives run it twice":          {letterFaults{changesID: true, overlaps: true}, (*check).concurrentRedrives},
		"listing uses up the delivery limit": {letterFaults{countsLooks: true}, (*check).listing},
		"ending a list drops a letter":       {letterFaults{dropsAtBreak: true}, (*check).listing},
		"a letter lacks its error":           {letterFaults{hidesError: true}, (*check).listing},
		"a list ignores the filter":          {letterFaults{ignoresMatch: true}, (*check).listing},
		"a redrive ignores the limit":        {letterFaults{ignoresLimit: true}, (*check).limitedRedrive},
		"there is no progress":               {letterFaults{noProgress: true}, (*check).limitedRedrive},
		"a redrive ignores the filter":       {letterFaults{ignoresMatch: true}, (*check).selectiveRedrive},
		"skipped letters are deleted":        {letterFaults{dropsSkipped: true}, (*check).selectiveRedrive},
		"a bad filter is accepted":           {letterFaults{acceptsAny: true}, (*check).badInput},
		"a missing queue looks empty":        {check: func(c *check) { c.setup.Missing = c.setup.Queue; c.badInput() }},
		"a list isn't refused":               {check: func(c *check) { c.setup.RefusesList = true; c.listing() }},
		"a selection isn't refused":          {check: func(c *check) { c.setup.RefusesSelection = true; c.selectiveRedrive() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			require.True(t, fails(t, func(t testing.TB) {
				c := newDeadLetterCheck(t, newToyDeadLetters(t, test.faults))
				c.patience = 250 * time.Millisecond
				defer func() { c.patience = patience }() // for the cleanups
				test.check(c)
			}))
		})
	}
}

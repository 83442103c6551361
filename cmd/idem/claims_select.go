package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/idemhttp"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/internal/httpkey"
)

const selectorHelp = `A store keeps only a hash of the names, so they must be exactly those that the service uses:

  --consumer NAME --queue QUEUE ID...     messages of an inbox, of First, or of a shared guard
  --endpoint NAME --scope SCOPE KEY...    HTTP requests
  --claim CLAIM...                        claims that "idem claims unfinished" has listed

QUEUE and ID are the attributes "queue" and "id" of the consumer's log lines. On JetStream the queue is
STREAM/CONSUMER, and on Redis STREAM/GROUP. Give --queue '' if the identities have no destination.

A message that was handled under the layout HashedAndOrderedClaims has two claims. Name it with
--consumer, which finds both.`

// selector has the flags that say what the arguments of a command name.
type selector struct {
	consumer, queue string
	endpoint, scope string
	byClaim         bool
}

func (s *selector) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&s.consumer, "consumer", "", "the `name` of the inbox's consumer, or of the shared guard")
	flags.StringVar(&s.queue, "queue", "", "the messages' `queue`, topic or stream")
	flags.StringVar(&s.endpoint, "endpoint", "", "the `name` of the HTTP endpoint")
	flags.StringVar(&s.scope, "scope", "", "the requests' `scope`, usually the user")
	flags.BoolVar(&s.byClaim, "claim", false, "the arguments are the ids of claims, in hexadecimal")
	cmd.MarkFlagsOneRequired("consumer", "endpoint", "claim")
	cmd.MarkFlagsMutuallyExclusive("consumer", "endpoint", "claim")
	cmd.MarkFlagsRequiredTogether("consumer", "queue")
	cmd.MarkFlagsRequiredTogether("endpoint", "scope")
}

// work is what one argument names.
type work struct {
	name        string
	description string
	candidates  []candidate
	fallback    *work // what the argument names if it has no claim as it is written; may be nil
}

// candidate is a claim that a piece of work may have.
type candidate struct {
	kind string
	keys []idemstore.ID // of its rows in any layout; the first is the claim's ID
}

func newCandidate(kind string, keys ...idemstore.ID) candidate { return candidate{kind, keys} }

func (s *selector) parse(args []string) ([]work, error) {
	works := make([]work, len(args))
	for i, arg := range args {
		var err error
		if works[i], err = s.parseWithFallback(arg); err != nil {
			return nil, exitError{err, exitUsage}
		}
	}
	return works, nil
}

// parseWithFallback also reads arg without a final CR, and a key without the quotes of its header.
func (s *selector) parseWithFallback(arg string) (work, error) {
	w, err := s.parseOne(arg)
	bare := trimCR(arg)
	if key, ok := httpkey.Parse(bare); ok && s.endpoint != "" {
		bare = key
	}
	if err != nil || bare == arg {
		return w, err
	}
	fallback, err := s.parseOne(bare)
	w.fallback = &fallback
	return w, err
}

func (s *selector) parseOne(arg string) (work, error) {
	switch {
	case arg == "":
		return work{}, errors.New("an argument is empty")
	case s.byClaim:
		arg = trimCR(arg)
		id, err := hex.DecodeString(arg)
		if err != nil || len(id) != len(idemstore.ID{}) {
			return work{}, fmt.Errorf("the claim is %q, but must be 64 hexadecimal digits", arg)
		}
		return work{name: arg, description: "the id " + arg, candidates: []candidate{newCandidate("", idemstore.ID(id))}}, nil
	case s.endpoint != "":
		// The endpoint only computes the id, so any runner and policy will do.
		endpoint, err := idemhttp.New(&idemstore.ClaimFirst{Store: idemstore.NewMemory()}, s.endpoint,
			idemhttp.Policy{Scope: func(*http.Request) string { return s.scope }})
		if err != nil {
			return work{}, err
		}
		description := fmt.Sprintf("the key %q of the scope %q at the endpoint %q", arg, s.scope, s.endpoint)
		return work{name: arg, description: description, candidates: []candidate{newCandidate("request", endpoint.ID(s.scope, arg))}}, nil
	case s.consumer != "":
		identity := idem.IDAt(arg, s.queue)
		description := fmt.Sprintf("the message %q of the queue %q and the consumer %q", arg, s.queue, s.consumer)
		return work{name: arg, description: description, candidates: []candidate{
			newCandidate("inbox", idemstore.MessageID(s.consumer, identity), idemstore.OrderedMessageID(s.consumer, identity)),
			newCandidate("guard", idemstore.GuardID(s.consumer, identity)),
		}}, nil
	}
	return work{}, errors.New("--consumer or --endpoint is empty")
}

// lookUp returns the claims of the works, and an error that names each work without one.
func lookUp(ctx context.Context, store idemstore.Store, works []work) (claims []claimRow, err error) {
	var missing []error
	listed := map[idemstore.ID]bool{}
	for _, w := range works {
		rows, err := w.claims(ctx, store)
		if err != nil {
			return nil, err
		}
		for _, row := range rows {
			if !listed[row.record.ID] {
				claims, listed[row.record.ID] = append(claims, row), true
			}
		}
		if len(rows) == 0 {
			missing = append(missing, fmt.Errorf("no claim for %s", w.description))
		}
	}
	if len(missing) > 0 {
		err = exitErrorf(exitNotFound, "%w: it wasn't handled, its claim has expired, or a name is wrong", errors.Join(missing...))
	}
	return claims, err
}

func (w work) claims(ctx context.Context, store idemstore.Store) (rows []claimRow, _ error) {
	for _, c := range w.candidates {
		records, absent, err := readRows(ctx, store, c.keys)
		if err != nil {
			return nil, err
		}
		for _, rec := range records {
			row := newClaimRow(w.name, c.kind, rec)
			row.ProviderKey, row.absent = c.keys[0].Key(), absent
			rows = append(rows, row)
		}
	}
	if len(rows) == 0 && w.fallback != nil {
		return w.fallback.claims(ctx, store)
	}
	return rows, nil
}

// readRows returns the records under the keys, and the keys that have none.
func readRows(ctx context.Context, store idemstore.Store, keys []idemstore.ID) (records []idemstore.Record, absent []idemstore.ID, _ error) {
	for _, key := range keys {
		switch rec, found, err := store.Lookup(ctx, key); {
		case err != nil:
			return nil, nil, err
		case found:
			records = append(records, rec)
		default:
			absent = append(absent, key)
		}
	}
	return records, absent, nil
}

// Package idemstore makes sure that a piece of work is done once, however often the replicas of
// a service are asked to do it. All replicas share a [Store]: see the packages pgstore,
// redisstore and sqlstore.
//
// # Messages
//
// If the handler writes to a database, wrap it in [Inbox], or call [Do] from a loop of your own:
// the message's id is committed with the work. Otherwise use [NewGuard], like the guard in memory
// of package idem. [MessageID] and [GuardID] return the ID under which the store has a message.
//
// # Any work
//
// A piece of work has an [ID]. Before a replica does the work, it writes a claim of that ID
// into the store. Only one replica succeeds. Later the claim says that the work is done, and has
// the result for the next one that asks. A [Runner] does all this around a function of yours:
//
//	payments := &idemstore.ClaimFirst{Store: store, KeepFingerprint: true}
//	claim := idemstore.Claim{ID: idemstore.NewID("payment", customer, order), Fingerprint: idemstore.NewFingerprint(1, amount)}
//	before, err := payments.Run(ctx, claim, 24*time.Hour, func(ctx context.Context) ([]byte, error) {
//		return provider.Charge(ctx, order, idemstore.IDFrom(ctx)) // the receipt
//	})
//	switch {
//	case err != nil: // Runner lists the errors. ErrRunning: it is being done elsewhere
//	case before != nil: // it was done before; before.Result is the receipt
//	default: // it was done now
//	}
//
// [Once] is the same with a typed result. Package idemhttp does it for HTTP endpoints.
//
// # Which Runner
//
//   - The work writes to a database: use InTx of package pgstore or sqlstore. Work and
//     claim are committed together, or not at all, even in a crash.
//   - The work is a call of a service that takes idempotency keys, as most payment providers
//     do: use [ClaimFirst], and pass [IDFrom] on as the key. After a crash the call is made
//     again, with the same key.
//   - The work is a call that must not be made twice: use ClaimFirst with KeepFailed. After a
//     crash somebody has to find out whether it was made: [Interrupted] lists such claims of a
//     store that is an [Inspector], as all of this project are.
//
// [NewMemory] returns a Store for tests and for services of a single process.
package idemstore

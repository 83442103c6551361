// Package pgstore keeps claims in PostgreSQL, through pgx: those of message consumers and
// of HTTP endpoints.
//
//   - [Store.InTx] runs an endpoint, or a handler of [idemstore.Inbox], in a transaction that has
//     its claim, too. The work finds the transaction with [DB], and [Tracer] finds its writes outside of it.
//   - [Store.First] and [Store.FirstBatch] are the inbox of consumers with a transaction of their own.
//   - A [Store] is an [idemstore.Store], for work that no transaction covers, and for a
//     guard that all consumers share.
//   - An [Outbox] keeps the messages that a transaction publishes.
//
// It needs PostgreSQL 14 or newer. Each run needs only one connection, and a pgbouncer may
// be in transaction mode.
package pgstore

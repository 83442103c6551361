// Package receivertest has the tests of [github.com/idem-go/idem.Receiver] and of its batches. They use
// only the public API.
package receivertest

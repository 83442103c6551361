// Package idemtest tests guards, adapters, publishers, dead-letter queues, stores and runners
// against the promises of their interfaces.
package idemtest

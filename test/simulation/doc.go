// Package simulation tests the promises of the Receiver, the guards and the outbox's relay under
// random faults, in simulated time. README.md says how to run it and how to read a failure.
package simulation

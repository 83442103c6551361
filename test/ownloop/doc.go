// Package ownloop has the consumer loops that the manual prints, and runs them on RabbitMQ under faults.
// It also postpones messages on JetStream, from a handler that writes its own claims.
package ownloop

// Package ownloop has the consumer loops that the manual prints, and runs them on RabbitMQ under faults.
package ownloop

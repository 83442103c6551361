// Package routers tests one table of cases on net/http, chi, gin and echo, with PostgreSQL.
package routers

// Package routers tests idemhttp under each web framework, with PostgreSQL.
//
// One table of cases runs on net/http, chi, gin, echo v4 and v5, on Fiber v2 and v3 with each context that a
// handler can pass, and on Huma over each of those. For Fiber, echo v5 and Huma, further tests send duplicates
// to two replicas, kill a replica, and replay keys that were stored without their modules. For Fiber, they
// also run sqlstore, GORM, the timeout middleware, and the limits that idemfiber's documentation names.
package routers

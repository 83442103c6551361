package idemstore

// Finding is a fault in the setup of a store. Diagnose of sqlstore and redisstore returns them.
type Finding struct {
	Kind    FindingKind
	Warning bool   // the store works in spite of it
	Problem string // what is wrong, for people
	Fix     string // what to do about it, for people
}

// FindingKind says what a [Finding] is about. Later releases may add kinds.
type FindingKind string

// The kinds of findings.
const (
	FindingNoTable    FindingKind = "no-table"
	FindingSchema     FindingKind = "schema" // a column or an index is wrong or missing
	FindingPermission FindingKind = "permission"
	FindingReadOnly   FindingKind = "read-only"
	FindingSetting    FindingKind = "setting" // of the server, such as Redis's eviction policy
	FindingNoRelay    FindingKind = "no-relay"
	FindingParked     FindingKind = "parked"
	FindingFailing    FindingKind = "failing"   // a message of an outbox keeps being retried, or has waited long
	FindingExpired    FindingKind = "expired"   // claims that should have been deleted
	FindingCopies     FindingKind = "copies"    // of the outbox's table, in other schemas
	FindingUnchecked  FindingKind = "unchecked" // the server has refused a check
)

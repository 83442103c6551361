package simulation

// promise is something that idem's documentation guarantees. Its exceptions stand at its checks.
type promise string

// Safety.
const (
	nothingLost     promise = "a message is removed only after its work is done"
	settledOnce     promise = "a delivery is settled once"
	claimSettled    promise = "a claim is settled before its delivery"
	runIsAllowed    promise = "no run begins after a loss, a stop or a settlement"
	runHasClaim     promise = "a run begins only with its process's claim"
	runsOnce        promise = "work is done once"
	rejectionEarned promise = "a message is rejected only for its own failures"
	requeueEarned   promise = "a message is requeued only for a documented reason"
	resultHeeded    promise = "the result of a run decides what follows"
	orderKept       promise = "groups and keys keep their order"
	limitsHold      promise = "the configured limits hold"
	contextEnds     promise = "a handler's context ends when it should, and only then"
	deadlineKept    promise = "ack deadlines are extended"
	suspectAlone    promise = "a suspect of Quarantine runs alone"
	oneRelay        promise = "only the relay with the lease begins a batch"
)

// Liveness.
const (
	progress    promise = "after the faults, everything finishes"
	noIdling    promise = "nothing waits without a reason"
	redriveRuns promise = "a redriven message runs"
	crashesEnd  promise = "Quarantine ends a crash loop"
	stopsInTime promise = "a stop takes a bounded time"
	nothingLeft promise = "no claim, lease or goroutine is left"
)

// Recovery.
const (
	speedReturns   promise = "after a fault, throughput comes back"
	healthyGoOn    promise = "messages that keep failing hold up the others only briefly"
	loadBounded    promise = "a fault multiplies calls by a small factor at most"
	slowIsHarmless promise = "slowness and waiting reject no good message, and repeat none"
)

// Truth.
const (
	statusTrue promise = "Status is true"
	statsTrue  promise = "Stats and StoreDown are true"
	eventsTrue promise = "events are true"
)

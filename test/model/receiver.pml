/*
 * A model of the guard and the Receiver, for the model checker spin. The script run checks
 * all configurations. If you change a rule in receiver_decide.go or receiver_retry.go, change it here first.
 *
 * What is modelled
 *   - A broker with one queue. It delivers its first message to any consumer that has fewer than
 *     PREFETCH unacked messages. What comes back takes its old place. A lost connection gives back
 *     everything that the consumer had; an ack or a requeue that is sent afterwards has no effect.
 *   - CONSUMES calls of Consume. The first SHARED of them share one guard; each other one is a
 *     process of its own, with its own guard.
 *   - In each Consume: WORKERS workers, at most BOUND unsettled deliveries, groups, held copies,
 *     rests, MaxAttempts, HoldTimeout, and the end.
 *   - Handlers that succeed, fail, meet an outage, postpone, or settle the delivery themselves.
 *   - Failures that count across the deliveries of a message, and rejections that are repeated.
 *   - An environment that cuts connections, stops Consumes, and lets leases and HoldTimeout end.
 *
 * Each of these events has a budget, so every execution ends unless the receiver itself goes round
 * in circles. The environment may stop early, so nothing can depend on its help.
 *
 * What is checked
 *   - Assertions: see runStarts, runSucceeds, rejectForAge, and the step that acks.
 *   - When nothing more can happen, every message is acked or rejected (process Final).
 *   - No execution goes on forever: spin searches for cycles.
 */

#define QUEUED 0        /* where[m]: QUEUED, 1 + the consumer that has it, or one of these: */
#define ACKED 100
#define REJECTED 101
#define UNPUBLISHED 102

#ifndef CONSUMES
#define CONSUMES 2
#endif
#ifndef SHARED
#define SHARED CONSUMES
#endif
#ifndef WORKERS
#define WORKERS 1
#endif
#ifndef PREFETCH
#define PREFETCH 2
#endif
#ifndef BOUND
#define BOUND 2
#endif
#ifndef MESSAGES        /* at most 4 */
#define MESSAGES 3
#endif
#ifndef ID_OF           /* the id of each of 4 messages; two with one id are copies */
#define ID_OF 0,1,0,1
#endif
#ifndef GROUP_OF        /* the group of each; 0: none */
#define GROUP_OF 0,0,0,0
#endif
#ifndef MAXATTEMPTS
#define MAXATTEMPTS 0
#endif
#ifndef FAILURES        /* budgets */
#define FAILURES 0
#endif
#ifndef OUTAGES         /* runs that return a Transient error */
#define OUTAGES 0
#endif
#ifndef LOSSES
#define LOSSES 0
#endif
#ifndef STOPS
#define STOPS 0
#endif
#ifndef LEASES          /* leases that end too early */
#define LEASES 0
#endif
#ifndef AGES            /* halves of HoldTimeout that pass for a delivery */
#define AGES 0
#endif
#ifndef RENEWALS        /* claims that are begun anew before a retry: those in a store, and old ones */
#define RENEWALS 0
#endif
#ifndef SPARE           /* 1: the last message is published by a handler that postpones */
#define SPARE 0
#endif
#ifndef SELF            /* handlers that requeue the delivery themselves */
#define SELF 0
#endif
#ifndef HANGS           /* requeues that reach the broker and never return */
#define HANGS 0
#endif

#ifndef REFUSALS        /* rejects that fail */
#define REFUSALS 0
#endif
#ifndef DRAINS          /* Consumes that return while a handler still runs, because Drain is over */
#define DRAINS 0
#endif
#ifndef SHARE           /* the broker hands out at most so many unsettled messages of one group */
#define SHARE 4
#endif

/* Switches, undefined by default.

   LOSS_ENDS      a lost connection ends Consume, and a new one starts (RabbitMQ); otherwise Consume goes on (Kafka)
   LATE_NEWS      Lost learns later than the broker that a connection is lost
   CLOSE_AT_END   the end of Consume closes the channel instead of requeueing one by one (RabbitMQ)
   CLAIM_FIRST    a message whose turn has come is claimed before a worker is free
   CALLS_END      a call to the broker that does not return is given up
   ALWAYS_FAILS   the first message never succeeds; the other groups must not wait for it
   DEAD_LETTERS   there is a place for them, so only the reject is repeated when it fails
   COUNT_RUNS     check that nothing runs after MaxAttempts failures; for one Consume without copies
   NO_COPIES      no two messages have one id: check that two processes do not handle one without need
   STRICT_ORDER   check the order of a group also after connections were lost; for one Consume without copies

   Faults, to see that the checks find them:

   OUTAGES_COUNT      a Transient error counts towards MaxAttempts
   FORGET_ATTEMPTS    attempts start from zero with each delivery
   GROUP_REQUEUES     the outcome Requeue sends a message of a group back to the broker
   NO_RESERVATION     a group does not wait for a message that its handler has requeued
   OLD_AGE_RULE       after HoldTimeout every failed message is rejected if MaxAttempts is set, even after one run
   RELEASE_AT_DRAIN   when Drain is over, the claim of a handler that still runs is released
   RELEASE_LAST       requeue, then release
   NO_LOOK            Lost is not asked before a retry
   ASK_ON_ARRIVAL     the guard is asked when a message arrives, not when its turn has come
   ACK_IN_FLIGHT      a copy of a running message is acked
   REQUEUE_IN_FLIGHT  a copy of a running message is requeued at once */

#define HALF 1
#define OVER 2

#define IDS 3
#define GROUPS 3

byte id[4] = { ID_OF };
byte group[4] = { GROUP_OF };
byte where[4];

mtype = { free, inFlight, completed };                    /* the guard's answer for an id */
mtype = { none, waiting, held, claimed, running, resting, restingToRequeue, requeuedByHandler,
          toAck, toRequeue, toReject, toRelease, hung, reserved };  /* a delivery */
mtype = { consuming, stopping, ended };                   /* a Consume */

typedef Delivery {
	mtype state;
	byte m;         /* the message */
	bool claim;     /* its claim is in flight */
	bool lost;      /* the broker has taken it back */
	byte age;       /* 0: HoldTimeout has begun; HALF of it is over; it is OVER */
	bool failing;   /* its failures have all counted, since the first half of HoldTimeout */
};
typedef Consumer {
	mtype state;
	Delivery d[BOUND]; /* in the order in which they came, without gaps */
	byte n;
	byte attempts[IDS]; /* the failures that have counted, over all deliveries */
	byte busy;         /* workers */
	bool again;        /* a new Consume follows */
	bool cut;          /* its connection is lost, but Lost does not say so yet */
};

Consumer c[CONSUMES];
chan buffer[CONSUMES] = [PREFETCH] of { byte };           /* delivered, but next has not returned them yet */
mtype guard[CONSUMES * IDS];

byte failures = FAILURES, losses = LOSSES, stops = STOPS, leases = LEASES, ages = AGES;
byte renewals = RENEWALS, spare = SPARE, self = SELF, hangs = HANGS, drains = DRAINS;
byte refusals = REFUSALS, outages = OUTAGES;

/* For the checks only. */
bool handled[IDS], postponed[IDS];
bool handledBy[CONSUMES * IDS];  /* by a process */
bool leaseEnded[CONSUMES * IDS];
bool cutShort[IDS];              /* a connection was lost under a run, or before its ack */
byte blamed[IDS];                /* failures of the message itself */
bool wentBack[GROUPS];
byte latest[CONSUMES * GROUPS];  /* 1 + the latest message of the group that ran in a Consume */

hidden byte x, y;

#define PROCESS(i) ((i >= SHARED) * i)
#define D c[i].d[k]
#define M c[i].d[k].m
#define CLAIM guard[PROCESS(i) * IDS + id[c[i].d[k].m]]
#define SAMEGROUP(j) (group[c[i].d[j].m] == group[M])
#if BOUND == 1
#define TURN true
#elif BOUND == 2
#define TURN (group[M] == 0 || k == 0 || !SAMEGROUP(0))
#else
#define TURN (group[M] == 0 || k == 0 || (!SAMEGROUP(0) && (k == 1 || !SAMEGROUP(1))))
#endif
#ifdef ALWAYS_FAILS
#define FAILSALWAYS(j) (id[j] == id[0])
#else
#define FAILSALWAYS(j) false
#endif
#define LOST (D.lost && !c[i].cut)  /* what the method Lost answers */
#define ATTEMPTS c[i].attempts[id[M]]
#define EXHAUSTED (MAXATTEMPTS > 0 && ATTEMPTS >= MAXATTEMPTS)
#define WORKERFREE (c[i].busy < WORKERS)
#define ALIVE (k < c[i].n)

inline remove() { /* the delivery k of Consume i, which is settled */
#ifdef FORGET_ATTEMPTS
	ATTEMPTS = 0;
#elif MAXATTEMPTS > 0
	if /* as a rule the next delivery gets one more run, since it may be a redrive */
	:: EXHAUSTED -> ATTEMPTS = MAXATTEMPTS - 1;
#ifdef COUNT_RUNS
		blamed[id[M]] = MAXATTEMPTS - 1
#endif
	:: true
	fi;
#endif
	d_step {
	for (x : k + 1 .. c[i].n - 1) {
		c[i].d[x-1].state = c[i].d[x].state;
		c[i].d[x-1].m = c[i].d[x].m;
		c[i].d[x-1].claim = c[i].d[x].claim;
		c[i].d[x-1].lost = c[i].d[x].lost;
		c[i].d[x-1].age = c[i].d[x].age;
		c[i].d[x-1].failing = c[i].d[x].failing;
	}
	c[i].n--;
	x = c[i].n;
	c[i].d[x].state = none;
	c[i].d[x].m = 0;
	c[i].d[x].claim = false;
	c[i].d[x].lost = false;
	c[i].d[x].age = 0;
	c[i].d[x].failing = false;
	x = 0
	}
}

inline release() { /* no effect on a claim whose lease has ended */
	if
	:: D.claim -> D.claim = false; CLAIM = free
	:: else
	fi
}

inline runStarts() {
#ifdef COUNT_RUNS
	assert(blamed[id[M]] < MAXATTEMPTS);
#endif
	/* Within one process, no two runs of one id at a time, while leases hold. */
	d_step {
	for (x : 0 .. CONSUMES - 1) {
		for (y : 0 .. BOUND - 1) {
			assert(!(PROCESS(x) == PROCESS(i) && (c[x].d[y].state == running || c[x].d[y].state == requeuedByHandler) && id[c[x].d[y].m] == id[M] && !leaseEnded[PROCESS(i) * IDS + id[M]]));
			/* Within one Consume, no two runs of one group at a time. */
			assert(!(x == i && (c[x].d[y].state == running || c[x].d[y].state == requeuedByHandler) && group[M] != 0 && group[c[x].d[y].m] == group[M]));
		}
	}
	x = 0; y = 0
	}
	/* Within one Consume, a group's messages run in their order, as long as none went back. */
	if
	:: group[M] != 0 ->
		assert(latest[i * GROUPS + group[M]] <= M + 1 || wentBack[group[M]]);
		latest[i * GROUPS + group[M]] = M + 1
	:: else
	fi;
	D.state = running;
	c[i].busy++
}

inline runSucceeds() {
	/* Within one process, no id is handled twice, while leases hold. */
	assert(!handledBy[PROCESS(i) * IDS + id[M]] || leaseEnded[PROCESS(i) * IDS + id[M]]);
#ifdef STRICT_ORDER
	/* With one Consume, no copies and no Postpone, a group's messages are handled in their order, whatever connections are lost. */
	for (x : M + 1 .. 3) {
		assert(group[M] == 0 || group[x] != group[M] || !handled[id[x]] || handled[id[M]])
	}
	x = 0;
#endif
#ifdef NO_COPIES
	/* Without copies by the publisher, only a connection that is lost under a run, or before its ack, makes two processes handle one id. */
	assert(!handled[id[M]] || cutShort[id[M]] || leaseEnded[PROCESS(i) * IDS + id[M]]);
	if
	:: D.lost -> cutShort[id[M]] = true
	:: else
	fi;
#endif
	handledBy[PROCESS(i) * IDS + id[M]] = true;
	handled[id[M]] = true;
	ATTEMPTS = 0
}

inline back(msg) { /* message msg returns to the queue */
	where[msg] = QUEUED;
	wentBack[group[msg]] = (group[msg] != 0)
}

inline rejectForAge() {
	/* A message is rejected for its age only if it has been failing for half of HoldTimeout. */
	assert(D.failing);
	D.state = toReject
}

/* What the receiver does with delivery k of Consume i. */
proctype Deliver(byte i; byte k) {
end:	do
	/* Its turn has come, and a worker is free: look at Lost, then ask the guard. */
	:: atomic { ALIVE && c[i].state == consuming && TURN && WORKERFREE && (D.state == waiting || (D.state == held && CLAIM != inFlight)) ->
		if
		:: LOST -> printf("Consume %d: %d is lost, dropped\n", i, M); remove()
		:: !LOST && CLAIM == free && EXHAUSTED -> printf("Consume %d: %d was to be rejected\n", i, M); D.state = toReject
		:: !LOST && CLAIM == free && !EXHAUSTED -> printf("Consume %d: claims and runs %d\n", i, M); CLAIM = inFlight; D.claim = true; runStarts()
#ifdef ACK_IN_FLIGHT
		:: !LOST && CLAIM == inFlight -> printf("Consume %d: %d is in flight elsewhere, to be acked\n", i, M); D.state = toAck
#elif defined(REQUEUE_IN_FLIGHT)
		:: !LOST && CLAIM == inFlight -> printf("Consume %d: %d is in flight elsewhere, to be requeued\n", i, M); D.state = toRequeue
#else
		:: !LOST && CLAIM == inFlight -> printf("Consume %d: holds %d\n", i, M); D.state = held
#endif
		:: !LOST && CLAIM == completed -> printf("Consume %d: skips %d\n", i, M); D.state = toAck
		fi }
#ifdef CLAIM_FIRST
	:: atomic { ALIVE && c[i].state == consuming && TURN && !LOST && CLAIM == free && (D.state == waiting || D.state == held) ->
		printf("Consume %d: claims %d, which waits for a worker\n", i, M); CLAIM = inFlight; D.claim = true; D.state = claimed }
#endif
#ifdef ASK_ON_ARRIVAL
	:: atomic { ALIVE && c[i].state == consuming && !LOST && CLAIM == free && D.state == held ->
		printf("Consume %d: claims %d\n", i, M); CLAIM = inFlight; D.claim = true; D.state = claimed }
#endif

	/* The run ends. */
	:: atomic { ALIVE && D.state == running ->
		c[i].busy--;
		if
		:: FAILSALWAYS(M) -> printf("Consume %d: %d fails, as always\n", i, M); D.state = resting
		:: !FAILSALWAYS(M) -> printf("Consume %d: %d is handled\n", i, M);
			runSucceeds();
			if
			:: D.claim -> D.claim = false; CLAIM = completed
			:: else
			fi;
			D.state = toAck
		:: failures > 0 && !FAILSALWAYS(M) ->
			failures--;
			if
			:: MAXATTEMPTS > 0 -> ATTEMPTS++;
#if defined(COUNT_RUNS) || OUTAGES > 0
				blamed[id[M]]++
#endif
			:: else
			fi;
			if
			:: AGES > 0 && D.age == 0 -> D.failing = true
			:: else
			fi;
			if
			:: EXHAUSTED ->
				printf("Consume %d: %d fails for the last time\n", i, M); release(); D.state = toReject
			:: else ->
				printf("Consume %d: %d fails and rests\n", i, M); D.state = resting
			fi
		:: failures > 0 && !FAILSALWAYS(M) -> printf("Consume %d: %d asks for a requeue\n", i, M);
			failures--; D.failing = false;
#ifdef GROUP_REQUEUES
			D.state = restingToRequeue
#else
			D.state = (group[M] == 0 -> restingToRequeue : resting)
#endif
		:: outages > 0 && !FAILSALWAYS(M) -> printf("Consume %d: %d meets an outage\n", i, M);
			outages--; D.failing = false;
#ifdef OUTAGES_COUNT
			ATTEMPTS++; release(); D.state = waiting
#else
			D.state = resting
#endif
		:: spare > 0 && id[MESSAGES - 1] == id[M] -> /* its other copy has been published */
			printf("Consume %d: %d is postponed\n", i, M);
			spare--; where[MESSAGES - 1] = QUEUED; postponed[id[M]] = true;
			release(); D.state = toAck
		:: self > 0 && !D.lost -> self--; printf("Consume %d: the handler requeues %d itself and goes on\n", i, M);
			back(M); D.lost = true; D.state = requeuedByHandler; c[i].busy++
		fi }
	:: atomic { ALIVE && D.state == requeuedByHandler -> printf("Consume %d: the handler that requeued %d returns\n", i, M);
		c[i].busy--; release();
#ifdef NO_RESERVATION
		remove()
#else
		if
		:: group[M] != 0 -> D.state = reserved
		:: else -> remove()
		fi
#endif
		}

	/* A group waits for that message, whose redelivery takes its position. Only where the order
	   is checked does the redelivery always come in time. */
	:: atomic { ALIVE && D.state == reserved && c[i].state == consuming && buffer[i]??[eval(M)] ->
		printf("Consume %d: %d is back\n", i, M); buffer[i]??eval(M); D.lost = false; D.state = waiting }
#ifndef STRICT_ORDER
	:: atomic { ALIVE && D.state == reserved -> printf("Consume %d: the group goes on without %d\n", i, M); remove() }
#endif

	/* A lost delivery may stop waiting at once. */
	:: atomic { ALIVE && LOST && (D.state == waiting || D.state == held || D.state == resting) ->
		printf("Consume %d: %d is lost while it waits\n", i, M); release(); remove() }

	/* The rest is over, or a worker is free for a claimed message: look at Lost, then run again. */
	:: atomic { ALIVE && c[i].state == consuming && (D.state == claimed || (D.state == resting && !FAILSALWAYS(M))) && TURN && WORKERFREE ->
		if
#ifdef NO_LOOK
		:: D.claim -> printf("Consume %d: runs %d again\n", i, M); runStarts()
		:: LOST && !D.claim -> remove()
#else
		:: LOST -> printf("Consume %d: %d is lost, released\n", i, M); release(); remove()
		:: !LOST && D.claim -> printf("Consume %d: runs %d again\n", i, M); runStarts()
#endif
		:: !LOST && (!D.claim || renewals > 0) -> /* an old claim is released and begun anew */
			printf("Consume %d: releases the old claim of %d\n", i, M);
			if
			:: D.claim -> renewals--
			:: else
			fi;
			release(); D.state = waiting
		fi }
#ifdef RELEASE_LAST
	:: atomic { ALIVE && D.state == restingToRequeue -> D.state = toRequeue }
#else
	:: atomic { ALIVE && D.state == restingToRequeue -> printf("Consume %d: releases %d\n", i, M); release(); D.state = toRequeue }
#endif

	/* HoldTimeout is over. A message of a group stays. */
	:: atomic { ALIVE && D.age == OVER && group[M] == 0 && D.state == held -> printf("Consume %d: held %d for too long\n", i, M); D.state = toRequeue }
	:: atomic { ALIVE && D.age == OVER && group[M] == 0 && D.state == resting -> printf("Consume %d: %d has been here for too long\n", i, M);
		release();
		if
#ifdef OLD_AGE_RULE
		:: MAXATTEMPTS > 0 -> rejectForAge()
		:: MAXATTEMPTS == 0 -> D.state = toRequeue
#else
		:: MAXATTEMPTS > 0 && D.failing -> rejectForAge()
		:: MAXATTEMPTS == 0 || !D.failing -> D.state = toRequeue
#endif
		fi }

	/* The end of Consume: what does not run is released and given back. */
	:: atomic { ALIVE && c[i].state != consuming && (D.state == waiting || D.state == held || D.state == claimed || D.state == resting) ->
		printf("Consume %d: releases %d at the end\n", i, M);
#ifdef CLOSE_AT_END
		release(); remove()
#elif defined(RELEASE_LAST)
		D.state = toRequeue
#else
		release(); D.state = toRequeue
#endif
		}

	/* Settle with the broker. */
	:: atomic { ALIVE && D.state == toAck ->
		if
		:: D.lost -> printf("Consume %d: the ack of %d has no effect\n", i, M)
		:: else -> printf("Consume %d: acks %d\n", i, M);
			/* A message is acked only if it was handled or postponed. */
			assert(handled[id[M]] || postponed[id[M]]);
			where[M] = ACKED
		fi;
		remove() }
	:: atomic { ALIVE && D.state == toReject ->
		if
		:: !D.lost && refusals > 0 -> printf("Consume %d: %d can't be rejected, and rests\n", i, M);
			refusals--;
#ifndef DEAD_LETTERS
			ATTEMPTS = MAXATTEMPTS - 1; /* it runs again, and the next failure is the last again */
#endif
			D.state = waiting
		:: D.lost -> remove()
		:: !D.lost -> printf("Consume %d: rejects %d\n", i, M);
			assert(OUTAGES == 0 || blamed[id[M]] > 0); /* an outage alone rejects nothing */
			where[M] = REJECTED; ATTEMPTS = 0; remove()
		fi }
	:: atomic { ALIVE && D.state == toRequeue ->
		if
		:: D.lost
		:: else -> printf("Consume %d: requeues %d\n", i, M); back(M); D.lost = true
		fi;
#if defined(RELEASE_LAST) || HANGS > 0
		D.state = toRelease }
	:: atomic { ALIVE && D.state == toRelease -> release(); remove() } /* no claim is left, but with RELEASE_LAST */
	:: atomic { ALIVE && D.state == toRelease && hangs > 0 -> printf("Consume %d: the requeue does not return\n", i); hangs--; D.state = hung }
#ifdef CALLS_END
	:: atomic { ALIVE && D.state == hung -> printf("Consume %d: the requeue of %d is given up\n", i, M); release(); remove() }
#endif
#else
		remove() }
#endif

	/* The environment. */
	:: atomic { ALIVE && ages > 0 && D.age < OVER -> ages--; D.age++; printf("Consume %d: %d halves of HoldTimeout of %d are over\n", i, D.age, M) }
	:: atomic { ALIVE && leases > 0 && D.claim -> printf("Consume %d: the lease of %d ends\n", i, M); leases--;
		leaseEnded[PROCESS(i) * IDS + id[M]] = true; D.claim = false; CLAIM = free }
	od
}

#define AWAITED (group[c[i].d[0].m] != 0 && (c[i].d[0].state == reserved || c[i].d[0].state == requeuedByHandler) && buffer[i]?[eval(c[i].d[0].m)])
#define HAS(m) (where[m] == i + 1)
#define UNACKED (HAS(0) + HAS(1) + HAS(2) + HAS(3))
#define BOTH(a, b) (HAS(a) && group[a] != 0 && group[a] == group[b])
#define NEXT(m) (where[m] == QUEUED && BOTH(0, m) + BOTH(1, m) + BOTH(2, m) + BOTH(3, m) < SHARE)

inline closeConnection() { /* everything that is unacked returns to the queue, in its old order */
	d_step {
	for (x : 0 .. MESSAGES - 1) {
		if
		:: HAS(x) -> back(x)
		:: else
		fi
	}
	for (x : 0 .. BOUND - 1) {
		if
		:: x < c[i].n ->
#ifdef NO_COPIES
			if
			:: !c[i].d[x].lost && (c[i].d[x].state == running || c[i].d[x].state == toAck) -> cutShort[id[c[i].d[x].m]] = true
			:: else
			fi;
#endif
			c[i].d[x].lost = true
		:: else
		fi
	}
	do
	:: len(buffer[i]) > 0 -> buffer[i]?y
	:: else -> break
	od;
	x = 0; y = 0
	}
}

/* The broker's side of consumer i, the loop that calls next, and what may happen to both. */
proctype Receive(byte i) {
end:	do
	:: atomic { c[i].state != ended && !c[i].cut && UNACKED < PREFETCH && (NEXT(0) || NEXT(1) || NEXT(2) || NEXT(3)) ->
		d_step {
		x = (NEXT(0) -> 0 : (NEXT(1) -> 1 : (NEXT(2) -> 2 : 3)));
		where[x] = i + 1;
		buffer[i]!x;
		x = 0
		} }
	:: atomic { c[i].state == consuming && c[i].n < BOUND && len(buffer[i]) > 0 && !AWAITED ->
		d_step {
		buffer[i]?y;
		x = c[i].n;
		c[i].d[x].m = y;
		c[i].d[x].state = waiting;
		c[i].n++;
		printf("Consume %d: receives %d\n", i, y);
#ifdef ASK_ON_ARRIVAL
		if
		:: guard[PROCESS(i) * IDS + id[y]] == free -> printf("Consume %d: claims %d on arrival\n", i, y); guard[PROCESS(i) * IDS + id[y]] = inFlight; c[i].d[x].claim = true; c[i].d[x].state = claimed
		:: guard[PROCESS(i) * IDS + id[y]] == inFlight -> printf("Consume %d: holds %d\n", i, y); c[i].d[x].state = held
		:: guard[PROCESS(i) * IDS + id[y]] == completed -> c[i].d[x].state = toAck
		fi;
#endif
		x = 0; y = 0
		} }
	:: atomic { c[i].state == stopping && c[i].n == 0 && !c[i].cut -> printf("Consume %d returns\n", i);
		closeConnection();
		if
		:: c[i].again -> c[i].state = consuming; c[i].again = false
		:: else -> c[i].state = ended
		fi }
	:: atomic { drains > 0 && c[i].state == stopping && c[i].busy > 0 -> printf("Consume %d returns, though a handler runs\n", i);
		drains--;
		closeConnection();
#ifdef RELEASE_AT_DRAIN
		for (x : 0 .. BOUND - 1) {
			if
			:: c[i].d[x].claim -> c[i].d[x].claim = false; guard[PROCESS(i) * IDS + id[c[i].d[x].m]] = free
			:: else
			fi
		}
		x = 0;
#endif
		if
		:: c[i].again -> c[i].state = consuming; c[i].again = false
		:: else -> c[i].state = ended
		fi }
	:: atomic { losses > 0 && c[i].state != ended -> printf("Consume %d: the connection is lost\n", i);
		losses--;
		closeConnection();
#ifdef LATE_NEWS
		c[i].cut = true
		}
	:: atomic { c[i].cut -> printf("Consume %d notices that the connection is lost\n", i);
		c[i].cut = false;
#endif
#ifdef LOSS_ENDS
		if
		:: c[i].state == consuming -> c[i].state = stopping; c[i].again = true
		:: else
		fi
#endif
		}
	:: atomic { stops > 0 && c[i].state == consuming -> printf("Consume %d is stopped\n", i);
		stops--; c[i].state = stopping;
		c[i].again = (i == 0) } /* one goes on, or nobody would be left */
	od
}

/* Nothing more happens from outside, so that nothing can depend on it. */
proctype Calm() {
	atomic { losses = 0; stops = 0; leases = 0; ages = 0; drains = 0 }
}

/* When nothing can happen any more, every message is acked or rejected, and no claim is left. */
proctype Final() {
	timeout;
	d_step {
	for (x : 0 .. MESSAGES - 1) {
		assert(where[x] == ACKED || where[x] == REJECTED || where[x] == UNPUBLISHED || FAILSALWAYS(x) || (FAILSALWAYS(0) && group[0] != 0 && group[x] == group[0]))
	}
	for (x : 0 .. CONSUMES * IDS - 1) {
		assert(guard[x] != inFlight || FAILSALWAYS(0))
	}
	x = 0
	}
progress: skip
}

init {
	atomic {
		for (x : 0 .. 3) {
			where[x] = (x >= MESSAGES -> ACKED : (x >= MESSAGES - SPARE -> UNPUBLISHED : QUEUED))
		}
		for (x : 0 .. CONSUMES * IDS - 1) {
			guard[x] = free
		}
		for (x : 0 .. CONSUMES - 1) {
			c[x].state = consuming;
			for (y : 0 .. BOUND - 1) {
				c[x].d[y].state = none;
				run Deliver(x, y)
			}
			run Receive(x)
		}
		x = 0; y = 0;
		run Calm();
		run Final()
	}
}

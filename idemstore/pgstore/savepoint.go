package pgstore

import "slices"

// On a pool, each Begin has a connection of its own. Here each is a savepoint, and the server keeps
// those in one stack: ending one ends all newer ones, and a rollback undoes every write since its
// Begin. This file finds the cases in which that differs from the pool. Its methods need the session's lock.

// scope is the transaction itself, the savepoint of a Run inside it, or a savepoint that the work has begun.
type scope struct {
	parent *scope // through which it was begun; nil for the transaction
	family *scope // what would be its transaction on a pool
	isRun  bool   // it is what DB returns to some work
	site   callSite

	writesBefore  int  // how many of the session's writes are older
	ended         bool // by its own Commit or Rollback
	abandoned     bool // on a pool, a Commit or Rollback that was refused would have undone its writes
	lostWrite     bool // another scope's rollback has undone one of its writes
	updatedBeside bool // another family has updated rows since it began
}

func newRootScope() *scope {
	root := &scope{isRun: true}
	root.family = root
	return root
}

func (s *scope) isWithin(outer *scope) bool {
	for s != nil && s != outer {
		s = s.parent
	}
	return s != nil
}

// savepoints mirrors the server's stack.
type savepoints struct {
	stack  []*scope
	writes []*scope // through which each write inside a savepoint was made, unless it was rolled back
}

// push notes a new savepoint.
func (s *session) push(sp *scope) {
	sp.family, sp.writesBefore = sp.parent.family, len(s.writes)
	if sp.isRun || sp.parent.isRun {
		sp.family = sp
	}
	s.stack = append(s.stack, sp)
}

// use notes a call through sp.
func (s *session) use(sp *scope) {
	if sp.parent == nil {
		return
	}
	switch i := slices.Index(s.stack, sp); {
	case i < 0:
		s.misuse = errSavepointOrder
	case !sp.isRun && !s.stack[len(s.stack)-1].isWithin(sp):
		s.warn(warnAlternates, sp.site)
	}
}

// noteWrite notes a statement that has changed rows through sp.
func (s *session) noteWrite(sp *scope, isUpdate bool) {
	if len(s.stack) == 0 {
		return
	}
	s.writes = append(s.writes, sp)
	if !isUpdate {
		return
	}
	if !sp.isRun && sp.family.updatedBeside {
		s.warn(warnUpdateBeside, sp.family.site)
	}
	for _, open := range s.stack {
		open.updatedBeside = open.updatedBeside || open.family != sp.family
	}
}

// pop notes the end of sp, and so of all newer savepoints.
func (s *session) pop(sp *scope, rolledBack bool) {
	sp.ended = true
	s.stack = s.stack[:slices.Index(s.stack, sp)]
	if !rolledBack {
		if sp.lostWrite {
			s.misuse = errSiblingRollback
		}
		return
	}
	for _, writer := range s.writes[sp.writesBefore:] {
		s.undo(writer, sp)
	}
	s.writes = s.writes[:sp.writesBefore]
}

// undo notes that the rollback of sp takes along a write that was made through writer.
func (s *session) undo(writer, sp *scope) {
	switch {
	case writer.family == sp.family, writer.isWithin(sp), sp.isRun && sp.isWithin(writer): // as the work expects
	case !writer.family.ended && writer.isRun == sp.isRun && !sp.isWithin(writer):
		writer.family.lostWrite = true
	default:
		s.warn(warnUndone, sp.site)
	}
}

// refuseEnd notes a Commit or Rollback of sp while rows are open. On a pool that Commit succeeds if the
// rows are another transaction's, and in every other case the writes are undone.
func (s *session) refuseEnd(sp *scope, rollBack bool) {
	sp.abandoned = sp.abandoned || rollBack || s.holder.family == sp.family
}

// isAbandoned reports whether s, or a savepoint through which it was begun, is abandoned.
func (s *scope) isAbandoned() bool { return s != nil && (s.abandoned || s.parent.isAbandoned()) }

// warnOfUnended finds the writes that a pool would never have committed.
func (s *session) warnOfUnended() {
	for _, writer := range s.writes {
		if !writer.isRun && !writer.family.ended {
			s.warn(warnUnended, writer.family.site)
		}
	}
}

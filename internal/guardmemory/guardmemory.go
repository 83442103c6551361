// Package guardmemory lets a Receiver find the memory of a shared guard, which neither package exports.
package guardmemory

// Of returns the *idem.Generational inside an *idemstore.Guard, and nil for any other guard.
// idemstore replaces it in its init function.
var Of = func(any) any { return nil }

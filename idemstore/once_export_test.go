package idemstore

// ForgetUndecodableTypes lets Once warn again, for a test that is repeated.
func ForgetUndecodableTypes() { undecodableTypes.Clear() }

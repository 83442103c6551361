package adapter

import "strings"

// FindHeader returns the header of exactly this name, or else one whose name differs only in case.
// Of several such names it takes the first in byte order, so that an id which is read from a header
// is the same at each delivery.
func FindHeader[V any](headers map[string]V, name string) V {
	value, exact := headers[name]
	if exact {
		return value
	}
	var spelling string
	for other, v := range headers {
		if strings.EqualFold(other, name) && (spelling == "" || other < spelling) {
			spelling, value = other, v
		}
	}
	return value
}

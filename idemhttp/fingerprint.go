package idemhttp

import (
	"crypto/sha256"
	"encoding/binary"
	"iter"
	"net/http"
	"slices"
	"strings"

	"github.com/idem-go/idem/idemstore"
)

const (
	defaultVersion = 1
	// unorderedBit is flipped in the version under IgnoreFieldOrder, so that replicas with and
	// without that setting don't compare their fingerprints.
	unorderedBit = 0x80
)

// fingerprint returns what must be equal in requests with the same key. It is stored, so a change
// of what it is made from needs another version.
func (e *Endpoint) fingerprint(r *http.Request, body chunks) idemstore.Fingerprint {
	if e.policy.IgnoreFieldOrder {
		return e.unorderedFingerprint(r, body)
	}
	return e.orderedFingerprint(r, body)
}

func (e *Endpoint) orderedFingerprint(r *http.Request, body chunks) idemstore.Fingerprint {
	// Most bodies are one chunk that counts as it is: a content type without parameters has no boundary.
	if len(body) == 1 && e.policy.Fingerprint == nil && !strings.Contains(r.Header.Get("Content-Type"), ";") {
		return idemstore.NewFingerprint(defaultVersion, []byte(r.Method), []byte(targetOf(r)), body[0])
	}
	version, same := e.comparedBody(r, body, wholeBody)
	return newFingerprint(version, whole([]byte(r.Method)), whole([]byte(targetOf(r))), same)
}

func (e *Endpoint) unorderedFingerprint(r *http.Request, body chunks) idemstore.Fingerprint {
	version, same := e.comparedBody(r, body, sortedBody)
	path, query, _ := strings.Cut(targetOf(r), "?")
	return newFingerprint(version^unorderedBit, whole([]byte(r.Method)), whole([]byte(path)), whole(joinSorted(urlEncodedFields(query))), same)
}

// part is a part of a fingerprint, in pieces.
type part = iter.Seq[[]byte]

func whole(b []byte) part { return slices.Values([][]byte{b}) }

// newFingerprint returns what [idemstore.NewFingerprint] does, without joining the pieces.
func newFingerprint(version byte, parts ...part) idemstore.Fingerprint {
	h := sha256.New()
	for _, p := range parts {
		_, _ = h.Write(binary.BigEndian.AppendUint64(nil, uint64(sizeOf(p))))
		for piece := range p {
			_, _ = h.Write(piece)
		}
	}
	f := idemstore.Fingerprint(h.Sum(nil))
	f[0] = version
	return f
}

func (e *Endpoint) comparedBody(r *http.Request, body chunks, byDefault func(*http.Request, chunks) part) (byte, part) {
	if e.policy.Fingerprint != nil {
		version, same := e.policy.Fingerprint(r, body.joined())
		return version, whole(same)
	}
	return defaultVersion, byDefault(r, body)
}

// targetOf returns the path and the query that were sent: r.URL.Path may have lost a prefix.
func targetOf(r *http.Request) string {
	if r.RequestURI == "" { // the request doesn't come from a server
		return r.URL.RequestURI()
	}
	return r.RequestURI
}

// wholeBody leaves out only the boundary between the parts of a multipart body, as that is a new
// one whenever a client builds the request again.
func wholeBody(r *http.Request, body chunks) part {
	if mediaType, boundary := contentType(r); boundary != "" && strings.HasPrefix(mediaType, "multipart/") {
		return body.replacing([]byte("--"+boundary), []byte("--"))
	}
	return slices.Values(body)
}

// sortedBody is wholeBody with the fields of a form in the order of their names.
func sortedBody(r *http.Request, body chunks) part {
	switch mediaType, boundary := contentType(r); mediaType {
	case urlEncodedForm:
		return whole(joinSorted(urlEncodedFields(string(body.joined()))))
	case multipartForm:
		if fields, ok := multipartFields(body.joined(), boundary); ok {
			return whole(joinSorted(fields))
		}
	}
	return wholeBody(r, body)
}

// differsFromOrdered reports whether rec was stored without IgnoreFieldOrder, for another request.
// The Runner can't tell, since the versions differ.
func (x *exchange) differsFromOrdered(rec *idemstore.Record) bool {
	storedOrdered := x.policy.IgnoreFieldOrder && rec.Fingerprint[0] == x.claim.Fingerprint[0]^unorderedBit
	return storedOrdered && rec.Fingerprint != x.orderedFingerprint(x.r, x.body)
}

//go:build go1.25

package idemsqs

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// fake is as much of SQS as these tests need, as AWS documents it: visibility timeouts,
// receipt handles, long polls, batches, size limits, redrive policies, and the groups and
// deduplication of FIFO queues. It is the SDK's HTTP client, so that time may be synctest's.
// It denies every action that the README's IAM permissions don't cover.
type fake struct {
	mu      sync.Mutex // protects what follows
	queues  map[string]*fakeQueue
	changed chan struct{} // closed when there may be more to receive
	serial  int
	failing string         // the operation that the network doesn't let through, alone or in a batch; or "*"
	delay   time.Duration  // of all responses
	calls   map[string]int // by operation

	// Set these before the requests that they are for.
	enRoute func(ctx context.Context, op string, in request) // may delay a request
	refuse  func(op string, in request) error                // may return a failure, for a request or an entry
}

type fakeQueue struct {
	messages   []*fakeMessage
	maxReceive int // the redrive policy's; 0: there is none
	dead       string
	maxSize    int                  // 0: the largest
	sent       map[string]time.Time // by deduplication id
}

type fakeMessage struct {
	MessageId, Body, MD5OfBody, ReceiptHandle string
	Attributes                                map[string]string
	MessageAttributes                         map[string]map[string]any

	received           int
	receivedAt, hidden time.Time // hidden: until when it is invisible
}

func (m *fakeMessage) inFlight() bool { return time.Now().Before(m.hidden) }

func (m *fakeMessage) group() string { return m.Attributes["MessageGroupId"] }

// request has the fields of all operations.
type request struct {
	QueueUrl, ReceiptHandle, MessageBody, MessageGroupId    string
	VisibilityTimeout, MaxNumberOfMessages, WaitTimeSeconds int
	MessageAttributes, MessageSystemAttributes              map[string]map[string]any
	Id, MessageDeduplicationId                              string
	Entries                                                 []request
}

func (r request) size() int {
	size := len(r.MessageBody)
	for name, value := range r.MessageAttributes {
		text, _ := value["StringValue"].(string)
		size += len(name) + len(value["DataType"].(string)) + len(text)
	}
	for _, entry := range r.Entries {
		size += entry.size()
	}
	return size
}

// failure is an error of SQS.
type failure struct{ code, text string }

func (f failure) Error() string { return f.text }

var (
	errDenied    = failure{"AccessDenied", "Access to the resource is denied."}
	errThrottled = failure{"RequestThrottled", "Request is throttled."}
	errInternal  = failure{"InternalError", "We encountered an internal error."}
	errStale     = failure{"InvalidParameterValue", "Value x for parameter ReceiptHandle is invalid. Reason: The receipt handle has expired."}
	errTooLong   = failure{"InvalidParameterValue", "Value 30 for parameter VisibilityTimeout is invalid. Reason: Total VisibilityTimeout for the message is beyond the limit [43200 seconds]"}
)

func newFake() *fake {
	return &fake{calls: make(map[string]int), queues: make(map[string]*fakeQueue), changed: make(chan struct{})}
}

// Do responds to a request of the SDK, in the JSON protocol.
func (f *fake) Do(r *http.Request) (*http.Response, error) {
	op := strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS.")
	var in request
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		return nil, err
	}
	if f.enRoute != nil {
		f.enRoute(r.Context(), op, in)
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls[op]++
	if f.failing == "*" || f.failing == strings.TrimSuffix(op, "Batch") {
		return nil, errNetwork
	}
	out, err := f.do(r, op, in)
	time.Sleep(f.delay)
	response := &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Request: r}
	if failed, ok := err.(failure); ok { //nolint:errorlint // it is made here
		response.StatusCode = http.StatusBadRequest
		if failed.code == errInternal.code {
			response.StatusCode = http.StatusInternalServerError
		}
		out = map[string]string{"__type": "com.amazonaws.sqs#" + failed.code, "message": failed.text}
	}
	body, err := json.Marshal(out)
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, err
}

// ServeHTTP is for tests that cut connections.
func (f *fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response, err := f.Do(r)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	defer response.Body.Close()
	w.WriteHeader(response.StatusCode)
	_, _ = io.Copy(w, response.Body)
}

func (f *fake) fail(op string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failing = op
}

func (f *fake) do(r *http.Request, op string, in request) (any, error) {
	q := f.queues[path.Base(in.QueueUrl)]
	if q == nil {
		return nil, failure{"QueueDoesNotExist", "The specified queue does not exist."}
	}
	if f.refuse != nil {
		if err := f.refuse(op, in); err != nil {
			return nil, err
		}
	}
	if single, ok := strings.CutSuffix(op, "Batch"); ok {
		return f.batch(r, single, in)
	}
	defer f.wake()
	switch op {
	case "GetQueueAttributes":
		return q.attributes(), nil
	case "SendMessage":
		return f.send(q, in)
	case "ReceiveMessage":
		return f.receive(r, q, in)
	case "DeleteMessage": // succeeds with an old handle, and does nothing
		q.messages = slices.DeleteFunc(q.messages, func(m *fakeMessage) bool { return m.ReceiptHandle == in.ReceiptHandle })
		return struct{}{}, nil
	case "ChangeMessageVisibility":
		return struct{}{}, q.changeVisibility(in)
	default:
		return nil, errDenied
	}
}

func (f *fake) batch(r *http.Request, op string, in request) (any, error) {
	if len(in.Entries) > 10 {
		return nil, failure{"TooManyEntriesInBatchRequest", "Maximum number of entries per request are 10."}
	}
	if in.size() > 1<<20 {
		return nil, failure{"BatchRequestTooLong", "Batch requests cannot be longer than 1048576 bytes."}
	}
	type result struct {
		Id, Code, Message string
		SenderFault       bool
	}
	var out struct{ Successful, Failed []result }
	for _, entry := range in.Entries {
		entry.QueueUrl = in.QueueUrl
		var failed failure
		if _, err := f.do(r, op, entry); errors.As(err, &failed) {
			out.Failed = append(out.Failed, result{entry.Id, failed.code, failed.text, failed.code != errInternal.code})
		} else {
			out.Successful = append(out.Successful, result{Id: entry.Id})
		}
	}
	slices.Reverse(out.Successful) // no order is promised
	return out, nil
}

func (f *fake) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

func (f *fake) send(q *fakeQueue, in request) (any, error) {
	if n := len(in.MessageAttributes); n > 10 {
		return nil, failure{"InvalidParameterValue", fmt.Sprintf("Number of message attributes [%d] exceeds the allowed maximum [10].", n)}
	}
	if limit := cmp.Or(q.maxSize, 1<<20); in.size() > limit {
		return nil, failure{"InvalidParameterValue", fmt.Sprintf("Message must be shorter than %d bytes.", limit)}
	}
	if q.isDuplicate(in.MessageDeduplicationId) {
		return struct{}{}, nil
	}
	f.serial++
	sum := md5.Sum([]byte(in.MessageBody))
	m := &fakeMessage{
		MessageId: fmt.Sprintf("id-%d", f.serial), Body: in.MessageBody, MD5OfBody: hex.EncodeToString(sum[:]),
		Attributes: map[string]string{}, MessageAttributes: in.MessageAttributes,
	}
	m.Attributes["SentTimestamp"] = strconv.FormatInt(time.Now().UnixMilli(), 10)
	for name, value := range in.MessageSystemAttributes {
		m.Attributes[name] = value["StringValue"].(string)
	}
	if in.MessageGroupId != "" {
		m.Attributes["MessageGroupId"] = in.MessageGroupId
	}
	q.messages = append(q.messages, m)
	return map[string]string{"MessageId": m.MessageId, "MD5OfMessageBody": m.MD5OfBody}, nil
}

func (q *fakeQueue) attributes() map[string]map[string]string {
	visible := slices.DeleteFunc(slices.Clone(q.messages), (*fakeMessage).inFlight)
	attributes := map[string]string{
		"ApproximateNumberOfMessages":           strconv.Itoa(len(visible)),
		"ApproximateNumberOfMessagesNotVisible": strconv.Itoa(len(q.messages) - len(visible)),
	}
	if q.maxReceive > 0 {
		attributes["RedrivePolicy"] = fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":%d}`, arn(q.dead), q.maxReceive)
	}
	return map[string]map[string]string{"Attributes": attributes}
}

func arn(queue string) string { return "arn:aws:sqs:eu-central-1:1:" + path.Base(queue) }

func (q *fakeQueue) isDuplicate(id string) bool {
	if id != "" && time.Since(q.sent[id]) < 5*time.Minute {
		return true
	}
	if q.sent == nil {
		q.sent = make(map[string]time.Time)
	}
	q.sent[id] = time.Now()
	return false
}

// receive waits for messages, without the lock.
func (f *fake) receive(r *http.Request, q *fakeQueue, in request) (any, error) {
	end := time.Now().Add(time.Duration(in.WaitTimeSeconds) * time.Second)
	for {
		found := f.take(q, in)
		if len(found) > 0 || !time.Now().Before(end) {
			return map[string]any{"Messages": found}, nil
		}
		changed := f.changed
		f.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(200 * time.Millisecond): // a visibility timeout may be over
		case <-r.Context().Done():
		}
		f.mu.Lock()
		if err := r.Context().Err(); err != nil {
			return nil, err
		}
	}
}

func (f *fake) take(q *fakeQueue, in request) (found []fakeMessage) {
	busy := make(map[string]bool) // groups that wait for a message in flight
	for _, m := range q.messages {
		busy[m.group()] = busy[m.group()] || m.inFlight() && strings.HasSuffix(in.QueueUrl, ".fifo")
	}
	for _, m := range slices.Clone(q.messages) {
		if m.inFlight() || busy[m.group()] || len(found) == in.MaxNumberOfMessages {
			continue
		}
		if q.maxReceive > 0 && m.received >= q.maxReceive {
			q.messages = slices.DeleteFunc(q.messages, func(other *fakeMessage) bool { return other == m })
			m.Attributes["DeadLetterQueueSourceArn"] = arn(in.QueueUrl)
			f.queues[q.dead].messages = append(f.queues[q.dead].messages, m)
			continue
		}
		f.serial++
		m.received++
		m.ReceiptHandle = fmt.Sprintf("handle-%d", f.serial)
		m.Attributes["ApproximateReceiveCount"] = strconv.Itoa(m.received)
		m.receivedAt = time.Now()
		m.hidden = m.receivedAt.Add(time.Duration(in.VisibilityTimeout) * time.Second)
		found = append(found, *m)
	}
	return found
}

func (q *fakeQueue) changeVisibility(in request) error {
	i := slices.IndexFunc(q.messages, func(m *fakeMessage) bool { return m.ReceiptHandle == in.ReceiptHandle })
	if i < 0 {
		return errStale
	}
	m, until := q.messages[i], time.Now().Add(time.Duration(in.VisibilityTimeout)*time.Second)
	switch {
	case !m.inFlight():
		return failure{"MessageNotInflight", "The specified message isn't in flight."}
	case until.Sub(m.receivedAt) > 12*time.Hour:
		return errTooLong
	}
	m.hidden = until
	return nil
}

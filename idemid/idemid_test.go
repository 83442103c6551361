package idemid_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/idem-go/idem/idemid"
)

// message takes headers as "name=value".
func message(body string, headers ...string) idemid.Message {
	values := make(map[string]string)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, "=")
		values[name] = value
	}
	return idemid.Message{Body: []byte(body), Header: func(name string) string { return values[name] }}
}

func quote(text string) string {
	quoted, _ := json.Marshal(text)
	return string(quoted)
}

func notification(body, attribute string) idemid.Message {
	return message(`{"Type":"Notification","MessageId":"sns-1","TopicArn":"arn:aws:sns:eu-west-1:123456789012:orders",` +
		`"Message":` + quote(body) + `,"MessageAttributes":{"id":{"Type":"String","Value":"` + attribute + `"}}}`)
}

const (
	bom         = "\ufeff"
	cloudEvent  = `{"specversion":"1.0","type":"paid","source":"/shop","id":"e1","data":{"id":"order"}}`
	massTransit = `{"messageId":"m1","conversationId":"c1","messageType":["urn:message:Shop:Paid"],"message":{"messageId":"own"}}`
	celeryOnSQS = `{"body":"W1tdLCB7fSwge31d","headers":{"lang":"py","task":"bill","id":"t1","retries":0},"properties":{}}`
)

type messages = map[string][]idemid.Message

// formats has messages by their id, and by a part of their error. Stores keep these ids: never
// change one.
var formats = map[string]struct {
	read        idemid.Func
	ids, errors messages
}{
	"Header": {idemid.Header("id"), messages{"a": {message("{", "id=a")}, "": {{}, message("", "ID=a")}}, nil},
	"JSON": {idemid.JSON("payment", "id"), messages{
		"a":                {message(`{"payment":{"id":"a","ID":"b"}}`), message(` { "payment" : { "id" : "\u0061" } } `)},
		"9007199254740993": {message(`{"payment":{"id": 9007199254740993 }}`)},
		"":                 {{}, message(`null`), message(`{"id":"a"}`), message(`{"payment":null}`), message(`{"payment":{"id":null}}`)},
	}, messages{
		`"payment.id": not a JSON object`: {message(`{"payment":{"id":"a"}`), message(`{}{}`), message(`{"payment":[1]}`)},
		"a string or a number":            {message(`{"payment":{"id":true}}`), message(`{"payment":{"id":{}}}`)},
		"gzip":                            {message("\x1f\x8b\x08\x00")},
		"schema registry":                 {message("\x00\x00\x00\x00\x07{}"), message("\x00\x00\x01\x86\xa1\x02a")},
		"UTF-16":                          {message("\xff\xfe{\x00}\x00"), message("\xfe\xff\x00{\x00}"), message("{\x00}\x00"), message("\x00{\x00}")},
		// Decoding could make such ids equal.
		"not valid Unicode": {message("{\"payment\":{\"id\":\"\xff\"}}"), message(`{"payment":{"id":"\ud800"}}`)},
	}},
	"CloudEvents": {idemid.CloudEvents, messages{
		"5:/shop,2:e1": {
			message(cloudEvent),
			message(cloudEvent, "content-type=Application/CloudEvents+JSON; charset=UTF-8", "ce_source=/upstream", "ce_id=e0"),
			message("avro", "ce_source=/shop", "ce_id=e1"),
			message("avro", "ce-source=/shop", "ce-id=e1"),
			message("avro", "cloudEvents_source=/shop", "cloudEvents_id=e1"),
			message("avro", "cloudEvents:source=/shop", "cloudEvents:id=e1"),
		},
		"7:/audits,2:e1": {message(cloudEvent, "ce_source=/audits", "ce_id=e1")},
		"":               {{}, message(`{"source":"web","id":"customer"}`)}, // no CloudEvent without a specversion
	}, messages{
		"neither may be empty": {message("", "ce_id=e1"), message("", "ce_source=/shop"), message(`{"specversion":"1.0","id":"e1"}`)},
		"not a JSON object":    {message("avro"), message("[" + cloudEvent + "]")},
		`field "id"`:           {message(`{"specversion":"1.0","source":"/shop","id":[]}`)},
	}},
	"Debezium": {idemid.Debezium, messages{
		"d1": {message("", "id=d1"), message("", `id="d1"`), message("", `id={"schema":{"type":"string"},"payload":"d1"}`)},
		"":   {message(`{"op":"u","after":{"id":1}}`), message("", "id=null"), message("", `id={"schema":{},"payload":null}`)},
	}, messages{"Debezium": {message("", `id="d1`)}}},
	"DebeziumChange": {idemid.DebeziumChange, messages{
		"29274832-13de6199757afd25df61cfdb56148dbfa941f20147f33f32ab83b31581e370d6": {message(`{"source":"/debezium/postgresql/shop",` +
			`"iodebeziumlsn":"29274832","iodebeziumdb":"shop","iodebeziumschema":"public","iodebeziumtable":"orders","iodebeziumop":"c","data":{"after": {"id":1}}}`)},
		"154-68c0cbad59717f2c8d8694e31c4bea165755b54dfde1c01e0caa5d8d74bafaae": {message(`{"source":"/debezium/mysql/shop",` +
			`"iodebeziumfile":"bin.000003","iodebeziumpos":154,"iodebeziumrow":2,"data":{"schema":{},"payload":{"after":{"id":1}}}}`)},
		"": {message(""), message(cloudEvent)}, // a tombstone, and an event without a position
	}, messages{"not a JSON object": {message("avro")}}},
	"MassTransit": {idemid.MassTransit, messages{
		"m0": {message(bom+massTransit, "MessageId=m0")},
		"m1": {message(massTransit), message(massTransit, "MessageId=m0"), message(`{"messageId":"own"}`, "MessageId=m1"), message("<raw/>", "MessageId=m1")},
		"":   {message(`{"messageId":"own","messageType":"sms","message":"hi"}`), message("", "MessageId=00000000-0000-0000-0000-000000000000")},
	}, messages{"MassTransit: not a JSON object": {message("<envelope/>")}}},
	"Celery": {idemid.Celery, messages{
		"4:bill,2:t1,1:0,1:0": {
			message("pickle", "task=bill", "id=t1", "retries=0"),
			message(`{"task":"bill","id":"t1","args":[]}`),
			message(celeryOnSQS),
			message(base64.StdEncoding.EncodeToString([]byte(celeryOnSQS))),
		},
		// A retry is new work.
		"4:bill,2:t1,1:2,1:0": {message("", "task=bill", "id=t1", "retries=2"), message(`{"task":"bill","id":"t1","retries":2}`)},
		"4:bill,2:t1,1:0,1:1": {message("", "task=bill", "id=t1", "replaced_task_nesting=1")},
		"":                    {message("", "task=bill"), message(`{"id":"customer"}`, "id=customer")},
	}, messages{"Celery": {message("pickle"), message(`{"task":"bill","id":{}}`)}}},
	"SNS": {idemid.SNS, messages{"sns-1": {notification("hello", "a")}, "": {message(`{"MessageId":"own"}`)}},
		messages{"SNS: not a JSON object": {message("hello")}}},
	"a header in SNS": {idemid.InSNS(idemid.Header("id")), messages{"a": {notification("\ufffd", "a"), message("raw", "id=a"), message(bom+string(notification("", "b").Body), "id=a")}},
		messages{"not valid Unicode": {notification("", "\xff")}}},
	"a body in SNS": {idemid.InSNS(idemid.CloudEvents), messages{"5:/shop,2:e1": {notification(cloudEvent, ""), message(cloudEvent)}},
		messages{"not a JSON object": {notification("{", ""), message("{")}}},
	"InField": {idemid.InField("payload", idemid.JSON("id")), messages{"a": {message("", `payload={"id":"a"}`)}}, nil},
	"Required First": {idemid.Required(idemid.First(idemid.JSON("id"), idemid.Header("id"))),
		messages{"a": {message(`{"id":"a"}`, "id=b"), message("{}", "id=a")}},
		messages{idemid.ErrNoID.Error(): {message("{}")}, "not a JSON object": {message("{", "id=a")}}},
}

func TestFormats(t *testing.T) {
	for name, format := range formats {
		t.Run(name, func(t *testing.T) {
			for want, msgs := range format.ids {
				for i, m := range msgs {
					id, err := format.read(m)
					require.NoError(t, err, "message %d of %q", i, want)
					assert.Equal(t, want, id, "message %d", i)
					if json.Valid(m.Body) && m.Header("MessageId") == "" {
						m.Body = append([]byte(bom), m.Body...)
						id, err = format.read(m)
						require.NoError(t, err)
						assert.Equal(t, want, id, "message %d with a byte order mark", i)
					}
				}
			}
			for want, msgs := range format.errors {
				for i, m := range msgs {
					id, err := format.read(m)
					require.ErrorContains(t, err, want, "message %d", i)
					assert.Empty(t, id)
				}
			}
		})
	}
}

func FuzzABrokenBodyHasNoID(f *testing.F) {
	for _, seed := range []string{cloudEvent, massTransit, celeryOnSQS, string(notification(cloudEvent, "a").Body), `{"payment":{"id":1}`} {
		f.Add(seed, `{"schema":{},"payload":1}`)
	}
	f.Fuzz(func(t *testing.T, body, header string) {
		decoded, _ := base64.StdEncoding.DecodeString(body)
		for name, format := range formats {
			m := message(body, "id="+header)
			id, err := format.read(m)
			require.True(t, id == "" || err == nil, name)
			require.Equal(t, body, string(m.Body), name)
			if id, _ := format.read(message(body)); id != "" {
				require.True(t, json.Valid(bytes.TrimPrefix(m.Body, []byte(bom))) || json.Valid(bytes.TrimPrefix(decoded, []byte(bom))), name)
			}
		}
	})
}

func FuzzOnlyEqualEventsShareAnID(f *testing.F) {
	f.Add("a", "bc", "ab", "c")
	f.Add("a,b", "c", "a", "b,c")
	f.Add("a", "\xff", "a", "\ufffd")
	f.Add("/shöp", `"1"`, "/shöp", `"1"`)
	f.Fuzz(func(t *testing.T, source, id, otherSource, otherID string) {
		structured, err := idemid.CloudEvents(message(fmt.Sprintf(`{"specversion":"1.0","source":%s,"id":%s}`, quote(source), quote(id))))
		if source == "" || id == "" || strings.ContainsRune(source+" "+id, utf8.RuneError) {
			require.Error(t, err)
			return
		}
		require.NoError(t, err)
		binary, _ := idemid.CloudEvents(message("", "ce_source="+otherSource, "ce_id="+otherID))
		require.Equal(t, source == otherSource && id == otherID, structured == binary)
	})
}

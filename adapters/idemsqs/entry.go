package idemsqs

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/idem-go/idem/idemoutbox"
)

const maxAttributeName = 256

var (
	validToken    = regexp.MustCompile(`^[!-~]{1,128}$`)
	validName     = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)
	reservedNames = regexp.MustCompile(`^(?i:aws|amazon)\.`)
)

// newEntry returns the message of an outbox in the form that [Publisher] describes.
func newEntry(m idemoutbox.Message) types.SendMessageBatchRequestEntry {
	entry := types.SendMessageBatchRequestEntry{
		MessageBody:       aws.String(string(m.Body)),
		MessageAttributes: make(map[string]types.MessageAttributeValue),
	}
	for name, value := range m.Headers {
		entry.MessageAttributes[name] = stringAttribute(value)
	}
	entry.MessageAttributes[idemoutbox.IDHeader] = stringAttribute(m.ID)
	if isFIFO(m.Topic) {
		entry.MessageDeduplicationId = token(m.ID)
		entry.MessageGroupId = token(cmp.Or(m.Key, m.ID)) // without a key it waits for no other
	}
	if m.Key != "" && m.Key != aws.ToString(entry.MessageGroupId) {
		entry.MessageAttributes[idemoutbox.KeyHeader] = stringAttribute(m.Key)
	}
	return entry
}

// token returns text if it can be a group or deduplication id, and otherwise its hash.
func token(text string) *string {
	if validToken.MatchString(text) {
		return &text
	}
	sum := sha256.Sum256([]byte(text))
	return aws.String(hex.EncodeToString(sum[:]))
}

// entrySize counts as SQS does.
func entrySize(entry types.SendMessageBatchRequestEntry) int {
	size := len(aws.ToString(entry.MessageBody))
	for name, value := range entry.MessageAttributes {
		size += len(name) + len(aws.ToString(value.DataType)) + len(aws.ToString(value.StringValue)) + len(value.BinaryValue)
	}
	return size
}

// checkEntry returns why no queue can carry a message, or nil.
func checkEntry(entry types.SendMessageBatchRequestEntry) error {
	if size := entrySize(entry); size > maxMessageSize {
		return fmt.Errorf("it has %d bytes with its attributes, SQS allows %d", size, maxMessageSize)
	}
	if n := len(entry.MessageAttributes); n > maxAttributes {
		return fmt.Errorf("its headers, id and key need %d attributes, SQS allows %d", n, maxAttributes)
	}
	if err := checkText(aws.ToString(entry.MessageBody)); err != nil {
		return fmt.Errorf("the body %w", err)
	}
	for name, value := range entry.MessageAttributes {
		if len(name) > maxAttributeName || !validName.MatchString(name) || reservedNames.MatchString(name) {
			return fmt.Errorf(`the header name %q must be up to %d letters, digits, "_", "-" and single inner dots, and not begin with "AWS." or "Amazon."`,
				name, maxAttributeName)
		}
		if err := checkValue(value); err != nil {
			return fmt.Errorf("the header %q %w", name, err)
		}
	}
	for name, value := range entry.MessageSystemAttributes {
		if value.DataType == nil {
			return fmt.Errorf("the system attribute %q %w", name, errNoDataType)
		}
	}
	return nil
}

// errNoDataType is a mistake of a hook for which the SDK would refuse the whole request.
var errNoDataType = errors.New("has no DataType")

func checkValue(value types.MessageAttributeValue) error {
	switch {
	case value.DataType == nil:
		return errNoDataType
	case len(value.BinaryValue) > 0:
		return nil
	default:
		return checkText(aws.ToString(value.StringValue))
	}
}

// checkText accepts the characters of XML. It can't be left to SQS: the SDK would replace
// invalid UTF-8, and a changed message would be delivered.
func checkText(text string) error {
	if text == "" {
		return errors.New("is empty, SQS needs at least one character")
	}
	if !utf8.ValidString(text) {
		return errors.New("is not UTF-8, SQS carries only text")
	}
	for i, r := range text {
		control := r < ' ' && r != '\t' && r != '\n' && r != '\r'
		if control || r == 0xFFFE || r == 0xFFFF {
			return fmt.Errorf("has %U at byte %d, SQS carries only the characters of XML", r, i)
		}
	}
	return nil
}

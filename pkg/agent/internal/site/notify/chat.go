package notify

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// chat is a service that shows messages to people. All texts are sent as plain text, so that a reason that somebody
// wrote mentions nobody and has no markup.
type chat struct {
	// body returns the content of a request. The secret is empty if the service doesn't demand signatures.
	body func(text, secret string, now time.Time) any
	// sign returns the address with a signature; nil: it stays as it is.
	sign func(address, secret string, now time.Time) string
	// check returns an error if an answer with a status of 2xx means that the message was refused.
	check func(answer []byte) error
	// perMinute is how many requests the service takes in a minute; 0: not known. DingTalk blocks a bot that sends more
	// for ten minutes.
	perMinute int
}

// errBusy means that a chat takes no message now, whatever its text.
var errBusy = errors.New("the service is busy, or limits the rate of messages")

// busyCodes are the codes for errBusy. Feishu has 9499, 11232 and 230020, WeCom 45009 and 45033, and DingTalk the others.
var busyCodes = []int{-1, 9499, 11232, 230020, 45009, 45033, 90030, 130101, 410100, 660026}

// retryAfterError is errBusy with the time that the service has asked for.
type retryAfterError time.Duration

func (retryAfterError) Error() string { return "status 429" }
func (retryAfterError) Unwrap() error { return errBusy }

// tooManyRequests returns the error for an answer with that status.
func tooManyRequests(h http.Header) error {
	seconds, _ := strconv.ParseUint(h.Get("Retry-After"), 10, 16) // without a number, the usual pause applies
	return retryAfterError(min(time.Duration(seconds)*time.Second, busyGrace))
}

// maxRefusalLength bounds what is kept of the answer of a chat, in characters.
const maxRefusalLength = 120

// refusalError is the error for a message that a chat doesn't take. Its text may be the reason.
type refusalError string

func (r refusalError) Error() string { return "refused: " + string(r) }

// object is a JSON object.
type object map[string]any

// chats are the services by their format in the configuration.
var chats = map[string]chat{
	"slack": {
		body: func(text, _ string, _ time.Time) any {
			text = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace(text)
			return object{"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false}
		},
		check: checkAnyAnswer,
	},
	"feishu": {
		body: func(text, secret string, now time.Time) any {
			title, rest, _ := strings.Cut(text, "\n")
			var lines [][]object
			for line := range strings.SplitSeq(rest, "\n") {
				lines = append(lines, []object{{"tag": "text", "text": line}})
			}
			out := object{"msg_type": "post", "content": object{"post": object{"zh_cn": object{"title": title, "content": lines}}}}
			if secret != "" {
				at := strconv.FormatInt(now.Unix(), 10)
				out["timestamp"], out["sign"] = at, hmacOf(at+"\n"+secret, "")
			}
			return out
		},
		check:     checkCode,
		perMinute: 100,
	},
	"dingtalk": {
		body: func(text, _ string, _ time.Time) any {
			return object{"msgtype": "text", "text": object{"content": text}, "at": object{"isAtAll": false}}
		},
		sign: func(address, secret string, now time.Time) string {
			u, err := url.Parse(address)
			if err != nil {
				return address
			}
			at := strconv.FormatInt(now.UnixMilli(), 10)
			q := u.Query()
			q.Set("timestamp", at)
			q.Set("sign", hmacOf(secret, at+"\n"+secret))
			u.RawQuery = q.Encode()
			return u.String()
		},
		check:     checkCode,
		perMinute: 20,
	},
	"wecom": {
		body: func(text, _ string, _ time.Time) any {
			text = strings.ReplaceAll(text, "<@", "< @") // or it mentions a user
			return object{"msgtype": "text", "text": object{"content": text}}
		},
		check:     checkCode,
		perMinute: 20,
	},
	"teams": {
		body: func(text, _ string, _ time.Time) any {
			var lines []object
			for line := range strings.SplitSeq(text, "\n") {
				lines = append(lines, object{"type": "RichTextBlock", "inlines": []object{{"type": "TextRun", "text": line}}})
			}
			card := object{"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": lines}
			return object{"type": "message", "attachments": []object{{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}}}
		},
		check: func(answer []byte) error {
			switch {
			case bytes.Contains(answer, []byte("returned HTTP error 429")):
				return errBusy
			case bytes.Contains(answer, []byte("returned HTTP error")):
				return refusalError(phrase.PrintableLine(string(answer), maxRefusalLength))
			}
			return checkAnyAnswer(answer)
		},
	},
}

func hmacOf(key, text string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(text))
	return base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

var errNoCode = errors.New("the answer has no code, so it is not from the service")

// checkAnyAnswer checks the answer for a format that many services accept, each with its own word for success. It recognizes
// a web page, and the refusals of the known services.
func checkAnyAnswer(answer []byte) error {
	if strings.HasPrefix(http.DetectContentType(answer), "text/html") {
		return errors.New("the answer is a web page, so the address is not that of a chat")
	}
	doc := struct{ OK, Success bool }{OK: true, Success: true}
	if json.Unmarshal(answer, &doc) == nil && !(doc.OK && doc.Success) {
		return refusalError(phrase.PrintableLine(string(answer), maxRefusalLength))
	}
	if err := checkCodeIn(answer, 0, http.StatusOK); !errors.Is(err, errNoCode) { // a gateway may repeat the status
		return err
	}
	return nil
}

// checkCode checks an answer of Feishu, DingTalk or WeCom, which has a status of 200 also if the message was refused.
func checkCode(answer []byte) error { return checkCodeIn(answer, 0) }

func checkCodeIn(answer []byte, successes ...int) error {
	var doc struct {
		Code, StatusCode, ErrCode *int
		Msg, ErrMsg               string
	}
	if json.Unmarshal(answer, &doc) != nil || doc.Code == nil && doc.StatusCode == nil && doc.ErrCode == nil {
		return errNoCode
	}
	for _, code := range []*int{doc.Code, doc.StatusCode, doc.ErrCode} {
		switch {
		case code == nil, slices.Contains(successes, *code):
		case slices.Contains(busyCodes, *code):
			return fmt.Errorf("%w: code %d", errBusy, *code)
		default:
			return refusalError(fmt.Sprintf("code %d, %s", *code, phrase.PrintableLine(doc.Msg+doc.ErrMsg, maxRefusalLength)))
		}
	}
	return nil
}

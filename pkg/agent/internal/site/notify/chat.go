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

// chat describes the webhook protocol of a chat service, such as Slack. A target is an entry under "notify" in the
// configuration, and its key "format" names the service.
//
// All texts are sent as plain text, so that text from a user, such as the reason for a rollback, can't mention
// anybody or contain markup. The link to the web page therefore travels apart from the text.
type chat struct {
	// body returns the value to send as JSON. secret is empty if the target does not require signatures.
	body func(text string, page link, secret string, now time.Time) any
	// sign returns the address with a signature added. It is nil if the service does not sign its addresses.
	sign func(address, secret string, now time.Time) string
	// check returns an error if the body of a response with a 2xx status shows that the message was not
	// accepted.
	check func(answer []byte) error
	// perMinute is how many requests the service accepts in a minute, or 0 if that is not known. DingTalk
	// blocks a bot that sends more for ten minutes.
	perMinute int
}

// errBusy means that a chat accepts no message at the moment, whatever its text.
var errBusy = errors.New("the service is busy, or limits the rate of messages")

// busyCodes are the error codes that mean errBusy. Feishu uses 9499, 11232 and 230020, WeCom uses 45009 and
// 45033, and DingTalk uses the others.
var busyCodes = []int{-1, 9499, 11232, 230020, 45009, 45033, 90030, 130101, 410100, 660026}

// retryAfterError is an errBusy with the pause that the service has requested.
type retryAfterError time.Duration

func (retryAfterError) Error() string { return "status 429" }
func (retryAfterError) Unwrap() error { return errBusy }

// tooManyRequests returns the error for a response with the status 429 and the header h. It limits the
// requested pause to busyGrace.
func tooManyRequests(h http.Header) error {
	seconds, _ := strconv.ParseUint(h.Get("Retry-After"), 10, 16) // without a number, the usual pause applies
	return retryAfterError(min(time.Duration(seconds)*time.Second, busyGrace))
}

// maxRefusalLength is the number of characters of a chat's response that an error quotes.
const maxRefusalLength = 120

// refusalError is the error for a message that a chat has refused. Unlike with errBusy, the text of the
// message may be the cause.
type refusalError string

func (r refusalError) Error() string { return "refused: " + string(r) }

// object is a JSON object.
type object map[string]any

// chats has the supported services, by the name of their format in the configuration.
var chats = map[string]chat{
	"slack":    {body: slackBody, check: checkAnyAnswer},
	"feishu":   {body: feishuBody, check: checkCode, perMinute: 100},
	"dingtalk": {body: dingTalkBody, sign: signDingTalkAddress, check: checkCode, perMinute: 20},
	"wecom":    {body: weComBody, check: checkCode, perMinute: 20},
	"teams":    {body: teamsBody, check: checkTeamsAnswer},
}

func slackBody(text string, page link, _ string, _ time.Time) any {
	text = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;").Replace(page.after(text))
	return object{"text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false}
}

// feishuBody returns a post whose title is the first line of text. Feishu expects the signature in the body.
func feishuBody(text string, page link, secret string, now time.Time) any {
	title, rest, _ := strings.Cut(text, "\n")
	var lines [][]object
	for line := range strings.SplitSeq(rest, "\n") {
		lines = append(lines, []object{{"tag": "text", "text": line}})
	}
	if page.address != "" {
		lines = append(lines, []object{{"tag": "a", "text": page.label, "href": page.address}})
	}

	post := object{"zh_cn": object{"title": title, "content": lines}}
	body := object{"msg_type": "post", "content": object{"post": post}}
	if secret != "" {
		timestamp := strconv.FormatInt(now.Unix(), 10)
		body["timestamp"] = timestamp
		// Feishu uses the time and the secret as the key, and signs an empty text.
		body["sign"] = hmacOf(timestamp+"\n"+secret, "")
	}
	return body
}

func dingTalkBody(text string, page link, _ string, _ time.Time) any {
	return object{"msgtype": "text", "text": object{"content": page.after(text)}, "at": object{"isAtAll": false}}
}

// signDingTalkAddress adds the time and its signature to the query of an address. It returns an invalid
// address unchanged.
func signDingTalkAddress(address, secret string, now time.Time) string {
	u, err := url.Parse(address)
	if err != nil {
		return address
	}

	timestamp := strconv.FormatInt(now.UnixMilli(), 10)
	query := u.Query()
	query.Set("timestamp", timestamp)
	query.Set("sign", hmacOf(secret, timestamp+"\n"+secret))
	u.RawQuery = query.Encode()
	return u.String()
}

func weComBody(text string, page link, _ string, _ time.Time) any {
	text = strings.ReplaceAll(text, "<@", "< @") // "<@" would mention a user
	return object{"msgtype": "text", "text": object{"content": page.after(text)}}
}

// teamsBody returns an Adaptive Card with one block for each line of text, and a button for the link.
func teamsBody(text string, page link, _ string, _ time.Time) any {
	var lines []object
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, object{"type": "RichTextBlock", "inlines": []object{{"type": "TextRun", "text": line}}})
	}

	card := object{
		"$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
		"type":    "AdaptiveCard",
		"version": "1.2",
		"body":    lines,
	}
	if page.address != "" {
		card["actions"] = []object{{"type": "Action.OpenUrl", "title": page.label, "url": page.address}}
	}

	attachment := object{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}
	return object{"type": "message", "attachments": []object{attachment}}
}

// checkTeamsAnswer checks a response of Teams, which may report an HTTP error in the text of a successful response.
func checkTeamsAnswer(answer []byte) error {
	switch {
	case bytes.Contains(answer, []byte("returned HTTP error 429")):
		return errBusy
	case bytes.Contains(answer, []byte("returned HTTP error")):
		return refusalError(phrase.PrintableLine(string(answer), maxRefusalLength))
	}
	return checkAnyAnswer(answer)
}

// hmacOf returns the HMAC-SHA256 of text, in base64.
func hmacOf(key, text string) string {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write([]byte(text))
	return base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// successCode is the code in a response by which a chat confirms a message.
const successCode = 0

var errNoCode = errors.New("the answer has no code, so it is not from the service")

// checkAnyAnswer checks the response to a format that many services accept. Each of them reports success
// differently, so it looks only for signs of failure: a web page, or a refusal in the form of a known service.
func checkAnyAnswer(answer []byte) error {
	if strings.HasPrefix(http.DetectContentType(answer), "text/html") {
		return errors.New("the answer is a web page, so the address is not that of a chat")
	}

	// Both fields start as true, so only an explicit "ok": false or "success": false counts as a refusal.
	doc := struct{ OK, Success bool }{OK: true, Success: true}
	isJSON := json.Unmarshal(answer, &doc) == nil
	if isJSON && (!doc.OK || !doc.Success) {
		return refusalError(phrase.PrintableLine(string(answer), maxRefusalLength))
	}

	// A gateway may repeat the HTTP status as the code, so 200 also means success.
	err := checkCodeIn(answer, successCode, http.StatusOK)
	if errors.Is(err, errNoCode) {
		return nil // not every service sends a code
	}
	return err
}

// checkCode checks a response of Feishu, DingTalk or WeCom. These services send the status 200 even if they
// refuse a message, and put an error code in the body.
func checkCode(answer []byte) error { return checkCodeIn(answer, successCode) }

// checkCodeIn returns an error if a JSON response has a code that is not in successes. It returns errNoCode if
// the response has no code.
func checkCodeIn(answer []byte, successes ...int) error {
	// The services use different names for the code and for its text.
	var doc struct {
		Code, StatusCode, ErrCode *int
		Msg, ErrMsg               string
	}
	if json.Unmarshal(answer, &doc) != nil {
		return errNoCode
	}
	if doc.Code == nil && doc.StatusCode == nil && doc.ErrCode == nil {
		return errNoCode
	}

	for _, code := range []*int{doc.Code, doc.StatusCode, doc.ErrCode} {
		switch {
		case code == nil, slices.Contains(successes, *code):
			// This field reports no failure.
		case slices.Contains(busyCodes, *code):
			return fmt.Errorf("%w: code %d", errBusy, *code)
		default:
			return refusalError(fmt.Sprintf("code %d, %s", *code, phrase.PrintableLine(doc.Msg+doc.ErrMsg, maxRefusalLength)))
		}
	}
	return nil
}

package main

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

const connectTimeout = 10 * time.Second

const urlsHelp = `Stores, for --store or IDEM_STORE:

  postgres://USER:PASSWORD@HOST:5432/DATABASE   also libpq's parameters, PGPASSWORD and ~/.pgpass
  mysql://USER:PASSWORD@HOST:3306/DATABASE      also the parameters of go-sql-driver/mysql
  sqlite:PATH
  redis://USER:PASSWORD@HOST:6379/0             ?cluster=true, or ?master_name=NAME for sentinels,
                                                with sentinel_password=PASSWORD if they have one

Brokers, for --broker or IDEM_BROKER:

  amqp://USER:PASSWORD@HOST:5672/VHOST          ?sasl=external logs in with the client certificate
  kafka://USER:PASSWORD@HOST:9092               ?sasl=plain, scram-sha-256 or scram-sha-512
  nats://USER:PASSWORD@HOST:4222                or nats://TOKEN@HOST, or ?creds=FILE; ?domain=NAME
  sqs://REGION                                  with the credentials that the AWS CLI would use;
                                                ?endpoint=URL for another server
  redis://...                                   as above

PostgreSQL, Redis, Kafka and NATS take several hosts, separated by commas.

TLS, for all but SQLite and SQS. Each of these turns it on, and so do amqps:// and rediss://:

  ?tls=true                       verify the server with the system's certificates
  ?tls_ca=FILE                    or with these
  ?tls_cert=FILE&tls_key=FILE     present a client certificate

Percent-encode the characters / ? # % in a password, and @ in a parameter. Other users of a machine
can see a command line, so a URL with a password belongs in the variable.`

// address is a URL of --store or --broker. Unlike a url.URL it may have several hosts.
type address struct {
	scheme         string
	user, password string
	hosts          []string // each with or without a port
	path           string   // without the first slash; for SQLite, the file
	params         url.Values
}

// addressFrom parses the value of a flag, or else of its variable.
func addressFrom(flag, value, variable string) (*address, error) {
	if value == "" {
		if value = os.Getenv(variable); value == "" {
			return nil, exitErrorf(exitUsage, "there is no default address: give %s or set %s", flag, variable)
		}
		flag = variable
	}
	addr, err := parseAddress(value)
	if err != nil {
		return nil, exitErrorf(exitUsage, "%s: %w; see idem help urls", flag, err)
	}
	return addr, nil
}

var (
	schemePattern = regexp.MustCompile(`^[a-z][a-z0-9]*$`)
	hostPattern   = regexp.MustCompile(`^(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::(\d{1,5}))?$`)
	paramPattern  = regexp.MustCompile(`^[\w.-]+=`)
)

// parseAddress never quotes the text in an error: in a malformed URL any part may be the password.
func parseAddress(text string) (*address, error) {
	if file, ok := strings.CutPrefix(text, "sqlite:"); ok {
		if file = strings.TrimPrefix(file, "//"); file == "" {
			return nil, errors.New("the URL has no path, as in sqlite:shop.db")
		}
		if _, query, _ := strings.Cut(file, "?"); strings.Contains(query, "=") {
			return nil, errors.New("the URL has parameters, but must be only sqlite: and a path")
		}
		return &address{scheme: "sqlite", path: file}, nil
	}
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok || !schemePattern.MatchString(scheme) {
		return nil, errors.New("the URL must begin with a scheme, such as postgres:// or kafka://")
	}
	addr := &address{scheme: scheme}
	if at := strings.LastIndex(rest, "@"); at >= 0 {
		if err := addr.parseUser(rest[:at]); err != nil {
			return nil, err
		}
		rest = rest[at+1:]
	}
	rest, query, _ := strings.Cut(rest, "?")
	hosts, path, _ := strings.Cut(rest, "/")
	if err := cmp.Or(addr.parseHosts(hosts), addr.parseParams(query)); err != nil {
		return nil, err
	}
	var err error
	if addr.path, err = url.PathUnescape(path); err != nil {
		return nil, errors.New("the URL's path has a % without two hexadecimal digits")
	}
	return addr, nil
}

func (a *address) parseUser(text string) error {
	user, password, _ := strings.Cut(text, ":")
	var userErr, passwordErr error
	a.user, userErr = url.PathUnescape(user)
	a.password, passwordErr = url.PathUnescape(password)
	if userErr != nil || passwordErr != nil || strings.ContainsAny(text, "/?#") {
		return errors.New("the characters / ? # % must be percent-encoded in a user or password, and @ after the host")
	}
	return nil
}

func (a *address) parseHosts(text string) error {
	if text == "" {
		return errors.New("the URL has no host, and there is no default")
	}
	a.hosts = strings.Split(text, ",")
	for _, host := range a.hosts {
		match := hostPattern.FindStringSubmatch(host)
		if match == nil {
			return errors.New("each host of the URL must be NAME or NAME:PORT")
		}
		if port, _ := strconv.Atoi(match[1]); match[1] != "" && (port < 1 || port > 65535) {
			return errors.New("a port must be from 1 to 65535")
		}
	}
	return nil
}

func (a *address) parseParams(query string) error {
	a.params = url.Values{}
	if query == "" {
		return nil
	}
	for param := range strings.SplitSeq(query, "&") {
		name, escaped, _ := strings.Cut(param, "=")
		value, err := url.PathUnescape(escaped)
		if err != nil || !paramPattern.MatchString(param) || a.params.Has(name) {
			return errors.New("each parameter of the URL must be NAME=VALUE, percent-encoded, and stand once")
		}
		if value == "" { // a script's unset variable must not turn off TLS, or select another server
			return errors.New("a parameter of the URL has no value")
		}
		a.params.Set(name, value)
	}
	return nil
}

// take removes a parameter and returns its value.
func (a *address) take(name string) string {
	defer a.params.Del(name)
	return a.params.Get(name)
}

// takeBool is take for a parameter that is true, false or absent.
func (a *address) takeBool(name string) (bool, error) {
	value := a.take(name)
	if value != "" && value != "true" && value != "false" {
		return false, exitErrorf(exitUsage, "the parameter %s is %q, but must be true or false", name, value)
	}
	return value == "true", nil
}

// checkAllTaken refuses the remaining parameters. A mistyped one could leave a connection without TLS.
func (a *address) checkAllTaken() error {
	if len(a.params) == 0 {
		return nil
	}
	return exitErrorf(exitUsage, "%s:// has no parameter %q; see idem help urls", a.scheme, slices.Sorted(maps.Keys(a.params))[0])
}

func (a *address) checkOneHost() error {
	if len(a.hosts) > 1 {
		return exitErrorf(exitUsage, "%s:// takes one host, but the URL has %d", a.scheme, len(a.hosts))
	}
	return nil
}

func (a *address) checkNoPath() error {
	if a.path != "" {
		return exitErrorf(exitUsage, "%s:// takes no path, but the URL has %q", a.scheme, a.path)
	}
	return nil
}

// query returns the remaining parameters for a driver's own parser.
func (a *address) query() string { return strings.ReplaceAll(a.params.Encode(), "+", "%20") }

// hostPorts returns the hosts, each with a port.
func (a *address) hostPorts(defaultPort string) []string {
	hosts := slices.Clone(a.hosts)
	for i, host := range hosts {
		if _, _, err := net.SplitHostPort(host); err != nil {
			hosts[i] += ":" + defaultPort
		}
	}
	return hosts
}

// tlsParams are the parameters that turn on TLS.
type tlsParams struct {
	enabled       bool
	ca, cert, key string // files
}

func (a *address) takeTLSParams() (tlsParams, error) {
	enabled, err := a.takeBool("tls")
	p := tlsParams{ca: a.take("tls_ca"), cert: a.take("tls_cert"), key: a.take("tls_key")}
	if (p.cert == "") != (p.key == "") {
		return p, exitErrorf(exitUsage, "the URL must have both tls_cert and tls_key, or neither")
	}
	p.enabled = enabled || p.ca != "" || p.cert != "" || a.scheme == "amqps" || a.scheme == "rediss"
	return p, err
}

// takeTLS returns nil if the URL doesn't ask for TLS. The drivers fill in the server's name.
func (a *address) takeTLS() (*tls.Config, error) {
	p, err := a.takeTLSParams()
	if err != nil || !p.enabled {
		return nil, err
	}
	config := &tls.Config{}
	if p.ca != "" {
		pem, err := os.ReadFile(p.ca)
		if err != nil {
			return nil, fmt.Errorf("tls_ca: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("tls_ca: %s has no certificate in PEM", p.ca)
		}
	}
	if p.cert != "" {
		cert, err := tls.LoadX509KeyPair(p.cert, p.key)
		if err != nil {
			return nil, fmt.Errorf("tls_cert and tls_key: %w", err)
		}
		config.Certificates = []tls.Certificate{cert}
	}
	return config, nil
}

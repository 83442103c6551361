package main

import (
	"cmp"
	"context"
	"database/sql"
	"net/url"
	"regexp"
	"strings"

	"github.com/go-sql-driver/mysql"
)

// vitessShard matches the shard in KEYSPACE:SHARD or KEYSPACE/SHARD. A tablet type may follow, as in @replica.
var vitessShard = regexp.MustCompile(`[:/][^@]*`)

func openMySQL(ctx context.Context, addr *address) (*sql.DB, error) {
	config, err := mysqlConfig(addr)
	if err != nil {
		return nil, err
	}
	if addr.allShards && vitessShard.MatchString(config.DBName) {
		switch vitess, err := isVitess(ctx, addr, config); {
		case err != nil:
			return nil, err
		case vitess: // on MySQL, a database may have such a name
			config.DBName = vitessShard.ReplaceAllString(config.DBName, "")
		}
	}
	if config.DBName == "" {
		return nil, exitErrorf(exitUsage, "the URL names no database, as in %s://HOST/DATABASE", addr.scheme)
	}
	return openDB(mysql.NewConnector(config))
}

// isVitess asks the server, unless the address says so.
func isVitess(ctx context.Context, addr *address, config *mysql.Config) (bool, error) {
	if addr.scheme == "vitess" {
		return true, nil
	}
	db, err := openDB(mysql.NewConnector(config))
	if err != nil {
		return false, err
	}
	defer db.Close()
	var version string
	err = ping(ctx, addr, func(ctx context.Context) error { return db.QueryRowContext(ctx, "SELECT @@version").Scan(&version) })
	if err != nil {
		return false, err
	}
	return strings.Contains(version, "Vitess") || strings.Contains(version, "PlanetScale"), nil
}

func mysqlConfig(addr *address) (*mysql.Config, error) {
	tlsConfig, err := addr.takeTLS()
	if err := cmp.Or(err, addr.checkOneHost()); err != nil {
		return nil, err
	}
	password := cmp.Or(addr.take("password"), addr.password) // the driver would send it as a variable
	dsn := addr.dsn
	if dsn == "" {
		dsn = "tcp(" + addr.hostPorts("3306")[0] + ")/" + url.PathEscape(addr.path) + "?" + addr.query()
	}
	config, err := mysql.ParseDSN(dsn)
	if err != nil {
		return nil, exitError{err, exitUsage}
	}
	if err := checkVariables(config.Params, "tls=true, or tls=skip-verify, which doesn't verify the server"); err != nil {
		return nil, err
	}
	if tlsConfig != nil {
		tlsConfig.InsecureSkipVerify = config.TLSConfig == "skip-verify" && tlsConfig.RootCAs == nil
		config.TLS, config.AllowFallbackToPlaintext = tlsConfig, config.AllowFallbackToPlaintext && config.TLSConfig == ""
	}
	config.User, config.Passwd = cmp.Or(addr.user, config.User), cmp.Or(password, config.Passwd)
	config.Logger = &mysql.NopLogger{} // it repeats the errors that the calls return
	return config, nil
}

package idemredis

import (
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"
)

// isDenied reports whether the user's ACL has refused a command, by itself or within a script.
func isDenied(err error) bool {
	return err != nil && (redis.HasErrorPrefix(err, "NOPERM") ||
		strings.Contains(err.Error(), "The user executing the script") ||
		strings.Contains(err.Error(), "ACL failure in script"))
}

// explainDenial adds the permissions of a consumer to an error of its ACL. Within a script, some
// versions of Redis don't name the command.
func explainDenial(err error) error {
	if !isDenied(err) {
		return err
	}
	return fmt.Errorf("%w (Run needs EVAL, EVALSHA, XREADGROUP, XPENDING, XCLAIM and XACK on its stream)", err)
}

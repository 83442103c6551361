package idemhttp

import (
	"errors"
	"reflect"
)

// statusOfError returns the status in an error of Fiber or echo, or else 0. It reads their field, since only echo v5
// has a method for it, and not even idemfiber imports a Fiber.
func statusOfError(err error) int {
	for ; err != nil; err = errors.Unwrap(err) {
		value := reflect.Indirect(reflect.ValueOf(err))
		if value.Kind() != reflect.Struct {
			return 0
		}
		if name := value.Type().String(); name == "fiber.Error" || name == "echo.HTTPError" {
			if code := value.FieldByName("Code"); code.CanInt() {
				return int(code.Int())
			}
		}
	}
	return 0
}

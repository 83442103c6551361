// Command gorm is a user's GORM service, as scripts/install-check builds it outside the checkout.
// It fails unless the sqlstore that idemgorm pins rolls back the plugin's write.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemgorm"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	orm, err := gorm.Open(postgres.Open(cmp.Or(os.Getenv("IDEM_POSTGRES_DSN"), "postgres://postgres:postgres@127.0.0.1:5432/test?sslmode=disable")))
	if err != nil {
		return err
	}
	db, err := orm.DB()
	if err := cmp.Or(err, orm.Use(idemgorm.Plugin{})); err != nil {
		return err
	}
	schema := "install_" + strings.ToLower(rand.Text())
	store := sqlstore.New(db, sqlstore.PostgreSQL, sqlstore.WithSchema(schema))
	defer orm.Exec("DROP SCHEMA " + schema + " CASCADE")
	if err := cmp.Or(orm.Exec("CREATE SCHEMA "+schema+" CREATE TABLE bills (cents int)").Error, store.Migrate(ctx)); err != nil {
		return err
	}
	for _, result := range []error{errors.New("a later step has failed"), nil, nil} {
		_, err := idemstore.Do(ctx, store.InSQLTx(nil), "billing", idem.Identity{ID: "a"}, func(ctx context.Context) error {
			return cmp.Or(orm.WithContext(ctx).Exec("INSERT INTO "+schema+".bills VALUES (500)").Error, result)
		})
		if !errors.Is(err, result) {
			return fmt.Errorf("Do returned %v, want %v", err, result)
		}
	}
	var bills int64
	if err := orm.Table(schema + ".bills").Count(&bills).Error; err != nil || bills != 1 {
		return errors.Join(err, fmt.Errorf("%d bills, want 1", bills))
	}
	fmt.Println("gorm: a failure, a success and a duplicate left one bill")
	return nil
}

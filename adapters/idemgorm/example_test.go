package idemgorm_test

import (
	"context"
	"log"

	"gorm.io/gorm"

	"github.com/idem-go/idem"
	"github.com/idem-go/idem/adapters/idemgorm"
	"github.com/idem-go/idem/idemstore"
	"github.com/idem-go/idem/idemstore/sqlstore"
)

// The bill and the message's claim are committed together, so a duplicate adds no bill.
func Example() {
	var orm *gorm.DB // from gorm.Open
	if err := orm.Use(idemgorm.Plugin{}); err != nil {
		log.Fatal(err)
	}
	db, err := orm.DB()
	if err != nil {
		log.Fatal(err)
	}
	ctx, store := context.Background(), sqlstore.New(db, sqlstore.PostgreSQL)
	if err := store.Migrate(ctx); err != nil {
		log.Fatal(err)
	}

	type Bill struct{ ID, Cents int64 }
	_, err = idemstore.Do(ctx, store.InSQLTx(nil), "billing", idem.IDAt("order-1-placed", "orders"), func(ctx context.Context) error {
		return orm.WithContext(ctx).Create(&Bill{Cents: 500}).Error // without WithContext it would commit alone
	})
	if err != nil {
		log.Print(err)
	}
}

// GORM creates, migrates and queries a schema, and prints one line for each step. The PG… variables name the server.
package main

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"sort"
	"time"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
	"gorm.io/gorm/logger"
)

type Firm struct {
	ID   int
	Name string `gorm:"size:40;uniqueIndex"`
}

type Skill struct {
	ID   uint
	Name string `gorm:"unique;not null"`
}

type Bill struct {
	ID       uint
	WorkerID uint
	Amount   float64
	Code     string
}

type Worker struct {
	gorm.Model
	Name   string `gorm:"size:20;index;comment:in full"`
	Age    int32  `gorm:"default:18;check:age >= 0"`
	Active bool   `gorm:"default:true"`
	Born   *time.Time
	Notes  map[string]any `gorm:"type:jsonb;serializer:json"`
	FirmID *int
	Firm   *Firm   `gorm:"constraint:OnUpdate:CASCADE,OnDelete:SET NULL"`
	Bills  []Bill  `gorm:"constraint:OnDelete:CASCADE"`
	Skills []Skill `gorm:"many2many:worker_skills;constraint:OnDelete:CASCADE"`
}

type LaterBill struct {
	ID       uint
	WorkerID uint
	Amount   float64 `gorm:"type:numeric(10,2)"`
	Code     int64   `gorm:"index"`
	Paid     bool    `gorm:"not null;default:false"`
}

func (LaterBill) TableName() string { return "bills" }

type rows = []map[string]any

func show(step string, err error, values ...any) {
	if err != nil {
		fmt.Printf("%s: FAILED %q\n", step, err)
		return
	}
	text, _ := json.Marshal(values)
	fmt.Printf("%s: %s\n", step, text)
}

func open() *gorm.DB {
	db, err := gorm.Open(postgres.Open("sslmode=disable"), &gorm.Config{Logger: logger.Discard, TranslateError: true})
	if err != nil {
		panic(err)
	}
	return db
}

func showColumns(db *gorm.DB, step, table string) {
	columns, err := db.Migrator().ColumnTypes(table)
	var found []string
	for _, one := range columns {
		found = append(found, one.Name()+" "+fmt.Sprint(one.ColumnType())+fmt.Sprint(one.Nullable())+
			fmt.Sprint(one.PrimaryKey())+fmt.Sprint(one.DefaultValue())+fmt.Sprint(one.Length())+fmt.Sprint(one.Comment()))
	}
	sort.Strings(found)
	show(step, err, found)
}

func queries(db *gorm.DB) {
	born := time.Date(1990, 5, 1, 9, 0, 0, 0, time.UTC)
	ann := Worker{Name: "Ann", Age: 30, Born: &born, Firm: &Firm{Name: "Mill"}, Notes: map[string]any{"level": 2},
		Bills: []Bill{{Amount: 19.99, Code: "7"}, {Amount: 0.125, Code: "08"}}, Skills: []Skill{{Name: "Go"}, {Name: "C"}}}
	show("create with associations", db.Create(&ann).Error, &ann.ID, &ann.Bills)
	others := []Worker{{Name: "Bob", Bills: []Bill{{Amount: 0.333333333333333, Code: "9"}}}, {Name: "Cy", Age: 41}}
	show("create in batches", db.CreateInBatches(&others, 10).Error, &others[0].Age, &others[1].ID)
	trial := db.Begin()
	show("float with 16 places", trial.Create(&Bill{ID: 999, WorkerID: ann.ID, Amount: 1.0 / 3, Code: "10"}).Error)
	trial.Rollback()
	var one, joined Worker
	show("preload", db.Preload(clause.Associations).First(&one, ann.ID).Error, &one.Firm, &one.Notes, &one.Born)
	show("join", db.Joins("Firm").Take(&joined, "workers.name = ?", "Ann").Error, &joined.Firm)
	var names []string
	workers := func() *gorm.DB { return db.Model(&Worker{}) }
	list := func(step string, query *gorm.DB) { show(step, query.Order("name").Pluck("name", &names).Error, &names) }
	list("conditions", workers().Where("age BETWEEN ? AND ?", 20, 35).Or("name LIKE ?", "C%").Not("id IN ?", []int{8, 9}))
	list("times", workers().Where("born < ? AND updated_at > ?", time.Now(), born))
	list("subquery", workers().Where("age > (?)", workers().Select("avg(age)")))
	list("several columns", workers().Where("(name, age) IN ?", [][]any{{"Ann", 30}, {"Cy", 1}}))
	list("named argument", workers().Where("name = @it OR upper(name) = @it", sql.Named("it", "BOB")))
	list("page", workers().Distinct().Limit(2).Offset(1))
	list("json", workers().Where("notes ->> 'level' = ? AND notes @> ?", "2", `{"level": 2}`))
	var groups rows
	show("group", workers().Select("workers.name, count(bills.id)").Joins("JOIN bills ON worker_id = workers.id").
		Group("workers.id").Having("sum(amount) > ?", 1).Find(&groups).Error, &groups)
	one.Age++
	show("save", db.Save(&one).Error)
	show("expression", db.Model(&Bill{}).Where("id = ?", 1).Update("amount", gorm.Expr("amount * ? + ?", 2, 0.5)).Error)
	show("upsert", db.Clauses(clause.OnConflict{UpdateAll: true}).Create(&Firm{ID: 1, Name: "Forge"}).Error)
	var firm Firm
	show("first or create", db.FirstOrCreate(&firm, Firm{Name: "Yard"}).Error, &firm)
	show("duplicate", nil, errors.Is(db.Create(&Firm{Name: "Yard"}).Error, gorm.ErrDuplicatedKey))
	show("replace association", db.Model(&ann).Association("Skills").Replace(&Skill{Name: "SQL"}))
	show("count association", nil, db.Model(&ann).Association("Skills").Count())
	show("nested transactions", db.Transaction(func(tx *gorm.DB) error {
		_ = tx.Transaction(func(inner *gorm.DB) error { inner.Create(&Worker{Name: "Dee"}); return errors.New("no") })
		return tx.Clauses(clause.Locking{Strength: "UPDATE"}).First(&Worker{}, 1).Error
	}))
	show("soft delete", db.Delete(&Worker{}, 3).Error)
	show("cascade", db.Unscoped().Delete(&Worker{}, 2).Error)
	show("set null", db.Delete(&Firm{}, 1).Error)
	list("remaining", workers().Where("firm_id IS NULL"))
}

func batches(db *gorm.DB) {
	bills, ids := make([]Bill, 1000), []uint{}
	for n := range bills {
		bills[n] = Bill{WorkerID: 1, Amount: float64(n) / 4}
	}
	show("create 1,000", db.CreateInBatches(&bills, len(bills)).Error, &bills)
	for n := range bills {
		bills[n].Code, ids = fmt.Sprint(n), append(ids, bills[n].ID)
	}
	show("save 1,000", db.Save(&bills).Error)
	updated := db.Model(&Bill{}).Where("id IN ?", ids).Update("amount", gorm.Expr("amount + ?", 1))
	show("update 1,000", updated.Error, updated.RowsAffected)
	var found []Bill
	show("read 1,000", db.Order("id").Find(&found, ids).Error, &found)
	deleted := db.Delete(&Bill{}, ids)
	show("delete 1,000", deleted.Error, deleted.RowsAffected)
}

func main() {
	models := []any{&Firm{}, &Skill{}, &Worker{}, &Bill{}}
	show("create", open().AutoMigrate(models...))
	db, changes := open(), []string{}
	_ = db.Callback().Raw().After("gorm:raw").Register("note", func(tx *gorm.DB) {
		changes = append(changes, tx.Statement.SQL.String())
	})
	show("second start", db.AutoMigrate(models...), &changes)
	showColumns(db, "columns", "workers")
	queries(db)
	batches(db)
	failure := db.Transaction(func(tx *gorm.DB) error {
		show("begin a migration", errors.Join(tx.AutoMigrate(&LaterBill{}), tx.Migrator().DropTable("worker_skills")))
		return tx.Exec("SELECT 1 / 0").Error
	})
	db = open()
	show("failed migration", nil, failure != nil, db.Migrator().HasTable("worker_skills"))
	showColumns(db, "columns after the failure", "bills")
	show("migrate", db.AutoMigrate(&LaterBill{}))
	show("rename an index", db.Migrator().RenameIndex(&LaterBill{}, "idx_bills_code", "by_code"))
	show("rename a table", db.Migrator().RenameTable("bills", "invoices"))
	showColumns(db, "columns after the migration", "invoices")
	var bills []LaterBill
	show("migrated rows", db.Table("invoices").Order("id").Find(&bills).Error, &bills)
	indexes, err := db.Migrator().GetIndexes("invoices")
	show("indexes", err, len(indexes))
	show("drop", db.Migrator().DropTable("invoices", "worker_skills", "workers", "skills", "firms"))
}

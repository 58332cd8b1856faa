package config_test

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestNonTextKeys: the chart and the playbook know which keys may have a number or a boolean.
func TestNonTextKeys(t *testing.T) {
	want := nonTextKeys("", reflect.TypeFor[config.Config]())
	slices.Sort(want)
	for _, file := range []string{"deploy/helm/fanout/files/keys.yaml", "deploy/ansible/vars/keys.yml"} {
		data, err := os.ReadFile("../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		var lists map[string][]string
		if err := yaml.Unmarshal(data, &lists); err != nil {
			t.Fatal(err)
		}
		if !slices.Equal(lists["non_text_keys"], want) {
			t.Errorf("%s must list %s", file, want)
		}
	}
}

func nonTextKeys(path string, of reflect.Type) (keys []string) {
	switch of.Kind() {
	case reflect.String:
		return nil
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return nonTextKeys(path, of.Elem())
	case reflect.Struct:
		for field := range of.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
			if field.IsExported() && name != "-" {
				keys = append(keys, nonTextKeys(path+"."+name, field.Type)...)
			}
		}
		return keys
	}
	return []string{strings.TrimPrefix(path, ".")}
}

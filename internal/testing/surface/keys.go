package surface

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"
)

// JSON lists the keys of a JSON document that is written from a Go type.
func JSON(document string, t reflect.Type) Items {
	w := walker{tag: "json", items: Items{}}
	w.walk(document+" ", t, nil)
	return w.items
}

// YAML lists the keys of a file that is read into a Go type.
func YAML(t reflect.Type) Items {
	w := walker{tag: "yaml", items: Items{}}
	w.walk("", t, nil)
	return w.items
}

type walker struct {
	tag   string
	items Items
}

// walk adds the keys of a struct with a prefix. within lists the enclosing types, so that a recursive type
// ends.
func (w walker) walk(prefix string, t reflect.Type, within []reflect.Type) {
	if slices.Contains(within, t) {
		return
	}
	within = append(slices.Clone(within), t)
	for _, k := range w.keys(t) {
		path, typ := prefix+k.name, deref(k.typ)
		w.items.Add(path, w.kind(typ))
		if w.tag == "json" && !k.optional {
			w.items.Add(path, "always there")
		}
		for w.kind(typ) == "list" || w.kind(typ) == "map" {
			path += map[string]string{"list": "[]", "map": "{}"}[w.kind(typ)]
			typ = deref(typ.Elem())
			w.items.Add(path, w.kind(typ))
		}
		if w.kind(typ) == "object" {
			w.walk(path+".", typ, within)
		}
	}
}

type key struct {
	name     string
	typ      reflect.Type
	optional bool
}

// keys returns the keys of a struct, including those of embedded ones. As in encoding/json, an outer key
// hides an embedded one with the same name.
func (w walker) keys(t reflect.Type) (out []key) {
	var embedded []reflect.Type
	for i := range t.NumField() {
		f := t.Field(i)
		name, options, _ := strings.Cut(f.Tag.Get(w.tag), ",")
		switch {
		case name == "-":
		case f.Anonymous && name == "" && deref(f.Type).Kind() == reflect.Struct:
			embedded = append(embedded, deref(f.Type))
		case f.IsExported():
			if name == "" {
				name = f.Name
			}
			out = append(out, key{name, f.Type, strings.Contains(options, "omit")})
		}
	}
	for _, e := range embedded {
		for _, k := range w.keys(e) {
			if !slices.ContainsFunc(out, func(x key) bool { return x.name == k.name }) {
				out = append(out, k)
			}
		}
	}
	return out
}

func deref(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

// kind returns the type as users see it.
func (w walker) kind(t reflect.Type) string {
	switch {
	case t == reflect.TypeFor[time.Time]():
		return "time"
	case t == reflect.TypeFor[json.RawMessage]():
		return "anything"
	// Such a type parses its own format, such as 5m.
	case w.tag == "yaml" && t.PkgPath() != "" && t.Kind() != reflect.Struct:
		return strings.ToLower(t.Name())
	}
	switch t.Kind() {
	case reflect.Struct:
		return "object"
	case reflect.Map:
		return "map"
	case reflect.Slice, reflect.Array:
		return "list"
	case reflect.String:
		return "text"
	case reflect.Bool:
		return "true or false"
	case reflect.Float32, reflect.Float64:
		return "number"
	case reflect.Interface:
		return "anything"
	}
	return "whole number"
}

package surface

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Protos lists the messages, enums and gRPC methods of the linked protobuf packages with a prefix.
func Protos(prefix string) Items {
	items := Items{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		if !strings.HasPrefix(string(f.Package()), prefix) {
			return true
		}
		addMessages(items, f.Messages())
		addEnums(items, f.Enums())
		for i := range f.Services().Len() {
			methods := f.Services().Get(i).Methods()
			for j := range methods.Len() {
				m := methods.Get(j)
				items.Add(string(m.FullName()), "takes "+streamOf(m.IsStreamingClient(), m.Input()),
					"returns "+streamOf(m.IsStreamingServer(), m.Output()))
			}
		}
		return true
	})
	return items
}

func streamOf(stream bool, m protoreflect.MessageDescriptor) string {
	if stream {
		return "a stream of " + string(m.FullName())
	}
	return string(m.FullName())
}

func addMessages(items Items, list protoreflect.MessageDescriptors) {
	for i := range list.Len() {
		m := list.Get(i)
		items.Add(string(m.FullName()))
		for j := range m.Fields().Len() {
			f := m.Fields().Get(j)
			typ := fieldType(f)
			if f.IsMap() {
				typ = fmt.Sprintf("map of %s to %s", f.MapKey().Kind(), fieldType(f.MapValue()))
			}
			items.Add(string(f.FullName()), fmt.Sprintf("number %d", f.Number()), typ, f.Cardinality().String())
			if o := f.ContainingOneof(); o != nil && !o.IsSynthetic() {
				items.Add(string(f.FullName()), "oneof "+string(o.Name()))
			}
			if f.HasOptionalKeyword() {
				items.Add(string(f.FullName()), "zero differs from absent")
			}
		}
		addMessages(items, m.Messages())
		addEnums(items, m.Enums())
	}
}

func fieldType(f protoreflect.FieldDescriptor) string {
	switch {
	case f.Message() != nil:
		return string(f.Message().FullName())
	case f.Enum() != nil:
		return string(f.Enum().FullName())
	}
	return f.Kind().String()
}

func addEnums(items Items, list protoreflect.EnumDescriptors) {
	for i := range list.Len() {
		values := list.Get(i).Values()
		for j := range values.Len() {
			items.Add(string(values.Get(j).FullName()), fmt.Sprintf("number %d", values.Get(j).Number()))
		}
	}
}

//go:build ignore

// Writes fields.txt from the Go types of Kubernetes' API, which it downloads but does not compile.
//
// A field that a later version has removed keeps its name, so list the versions, newest first.
//
//	go run generate.go v0.37.4 v0.36.3 > fields.txt
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"log"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const apiPrefix = "k8s.io/api/"
const metaPackage = "k8s.io/apimachinery/pkg/apis/meta/v1"

// The versions that no supported API server stores. A stored type may still refer to their types.
var notStored = regexp.MustCompile(
	`alpha|^(admission|apidiscovery|authentication|authorization|extensions|imagepolicy)/|^apps/v1beta`)

// The types whose JSON form differs from their Go form.
var special = map[string]string{
	metaPackage + ".Time":                             "time",
	metaPackage + ".MicroTime":                        "microtime",
	metaPackage + ".FieldsV1":                         "json",
	"k8s.io/apimachinery/pkg/runtime.RawExtension":    "json",
	"k8s.io/apimachinery/pkg/api/resource.Quantity":   "quantity",
	"k8s.io/apimachinery/pkg/util/intstr.IntOrString": "intorstring",
	"k8s.io/apimachinery/pkg/types.UID":               "string",
	"k8s.io/apimachinery/pkg/types.NodeName":          "string",
}

var builtIn = map[string]string{"string": "string", "bool": "bool", "int32": "int", "int64": "int"}

type declaration struct {
	packagePath string
	apiVersion  string
	// The paths of the file's imports, by their names.
	imports map[string]string
	spec    *ast.TypeSpec
}

type fieldType struct {
	name string
	// "one", "list" or "map".
	shape string
}

// By the package's path and the type's name.
var declarations = map[string]declaration{}

// The lines of each message, by its name in the table.
var messages = map[string][]string{}

func check[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func download(module string) string {
	var result struct{ Dir, Error string }
	// A failed download has its reason in the output.
	output, failure := exec.Command("go", "mod", "download", "-json", module).Output()
	if err := errors.Join(failure, json.Unmarshal(output, &result)); err != nil {
		log.Fatalf("cannot download %s: %v %s", module, err, result.Error)
	}
	return result.Dir
}

func readPackage(packagePath, directory string) {
	register := check(os.ReadFile(filepath.Join(directory, "register.go")))
	group := regexp.MustCompile(`GroupName = "(.*)"`).FindSubmatch(register)[1]
	apiVersion := path.Join(string(group), path.Base(packagePath))
	for _, name := range check(filepath.Glob(filepath.Join(directory, "*.go"))) {
		if strings.Contains(filepath.Base(name), "generated") || strings.HasSuffix(name, "_test.go") {
			continue
		}
		file := check(parser.ParseFile(token.NewFileSet(), name, nil, 0))
		imports := map[string]string{}
		for _, imported := range file.Imports {
			importPath := check(strconv.Unquote(imported.Path.Value))
			if imported.Name != nil {
				imports[imported.Name.Name] = importPath
			} else {
				imports[path.Base(importPath)] = importPath
			}
		}
		ast.Inspect(file, func(node ast.Node) bool {
			if spec, isType := node.(*ast.TypeSpec); isType {
				declarations[packagePath+"."+spec.Name.Name] = declaration{packagePath, apiVersion, imports, spec}
			}
			return true
		})
	}
}

func resolveName(name string) fieldType {
	if form, isSpecial := special[name]; isSpecial {
		return fieldType{form, "one"}
	}
	declared, isKnown := declarations[name]
	if !isKnown {
		log.Fatalf("unknown type %s", name)
	}
	if structure, isStruct := declared.spec.Type.(*ast.StructType); isStruct {
		return fieldType{addMessage(declared, structure), "one"}
	}
	return resolve(declared, declared.spec.Type)
}

func resolve(within declaration, expression ast.Expr) fieldType {
	switch node := expression.(type) {
	case *ast.StarExpr:
		return resolve(within, node.X)
	case *ast.SelectorExpr:
		return resolveName(within.imports[node.X.(*ast.Ident).Name] + "." + node.Sel.Name)
	case *ast.Ident:
		if form, isBuiltIn := builtIn[node.Name]; isBuiltIn {
			return fieldType{form, "one"}
		}
		return resolveName(within.packagePath + "." + node.Name)
	case *ast.ArrayType:
		if element, isName := node.Elt.(*ast.Ident); isName && element.Name == "byte" {
			return fieldType{"bytes", "one"}
		}
		return fieldType{resolve(within, node.Elt).name, "list"}
	case *ast.MapType:
		value := resolve(within, node.Value)
		if value == (fieldType{"string", "list"}) {
			return fieldType{"strings", "map"}
		}
		return fieldType{value.name, "map"}
	}
	log.Fatalf("%s has a field of type %T", within.spec.Name.Name, expression)
	return fieldType{}
}

func tagOf(field *ast.Field, name string) []string {
	if field.Tag == nil {
		return []string{""}
	}
	return strings.Split(reflect.StructTag(check(strconv.Unquote(field.Tag.Value))).Get(name), ",")
}

func addMessage(declared declaration, structure *ast.StructType) string {
	name := declared.apiVersion + "." + declared.spec.Name.Name
	if _, isAdded := messages[name]; isAdded {
		return name
	}
	messages[name] = nil
	for _, field := range structure.Fields.List {
		protobufTag := tagOf(field, "protobuf")
		if len(protobufTag) < 2 {
			continue
		}
		jsonTag := tagOf(field, "json")
		resolved := resolve(declared, field.Type)
		_, isPointer := field.Type.(*ast.StarExpr)
		isScalar := slices.Contains([]string{"string", "bytes", "bool", "int"}, resolved.name)
		if jsonTag[0] == "" {
			jsonTag[0] = "-"
			resolved.shape = "inline"
		} else if resolved.shape == "one" && isScalar && !isPointer && slices.Contains(jsonTag, "omitempty") {
			resolved.shape = "omitempty"
		}
		line := fmt.Sprintf(" %s %s %s %s", protobufTag[1], jsonTag[0], resolved.shape, resolved.name)
		messages[name] = append(messages[name], line)
	}
	return name
}

func isObject(declared declaration) bool {
	structure, isStruct := declared.spec.Type.(*ast.StructType)
	return isStruct && slices.ContainsFunc(structure.Fields.List, func(field *ast.Field) bool {
		embedded, isImported := field.Type.(*ast.SelectorExpr)
		return isImported && embedded.Sel.Name == "ObjectMeta"
	})
}

// Fills declarations and messages from one version.
func readVersion(version string) {
	clear(declarations)
	clear(messages)
	api := download("k8s.io/api@" + version)
	readPackage(metaPackage, download("k8s.io/apimachinery@"+version)+"/pkg/apis/meta/v1")
	for _, directory := range check(filepath.Glob(api + "/*/v[0-9]*")) {
		if relative := check(filepath.Rel(api, directory)); !strings.HasPrefix(relative, "testdata/") {
			readPackage(apiPrefix+relative, directory)
		}
	}
	for name, declared := range declarations {
		if isObject(declared) && !notStored.MatchString(strings.TrimPrefix(declared.packagePath, apiPrefix)) {
			resolveName(name)
		}
	}
}

func fieldNumber(line string) string {
	return strings.Fields(line)[0]
}

// Appends the older fields whose numbers are not in use.
func withOlderFields(lines, older []string) []string {
	for _, line := range older {
		if !slices.ContainsFunc(lines, func(newer string) bool { return fieldNumber(newer) == fieldNumber(line) }) {
			lines = append(lines, line)
		}
	}
	return lines
}

func main() {
	versions := os.Args[1:]
	if len(versions) == 0 {
		log.Fatal("usage: go run generate.go NEWEST [OLDER...] > fields.txt")
	}
	table := map[string][]string{}
	for _, version := range versions {
		readVersion(version)
		for name, lines := range messages {
			table[name] = withOlderFields(table[name], lines)
		}
	}
	fmt.Printf("# Generated by generate.go from k8s.io/api and k8s.io/apimachinery %s.\n", strings.Join(versions, ", "))
	fmt.Println("# Copyright The Kubernetes Authors, under the Apache License, version 2.0.")
	for _, name := range slices.Sorted(maps.Keys(table)) {
		fmt.Println(strings.Join(append([]string{name}, table[name]...), "\n"))
	}
}

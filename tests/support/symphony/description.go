package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/nats-io/nkeys"
)

// description is the class Symphony of tests/hosts/symphonies/description.py, which explains each field.
type description struct {
	Program          map[string]any
	Loading          string
	Reload           string
	HasRoutePassword bool `json:"has_route_password"`

	Configuration    string
	FoundBy          string `json:"found_by"`
	ChangesDirectory bool   `json:"changes_directory"`
	Places           map[string]string
	SeedForm         string `json:"seed_form"`

	LogFormat string `json:"log_format"`
	ServerLog string `json:"server_log"`
	Responses map[string]response
	Buckets   []string
}

type response struct {
	Status int
	Body   string
}

const maxDescriptionBytes = 1 << 16

// readDescription returns the last line of the program's own file, where no diagnosis looks.
func readDescription() description {
	program := must(os.Open("/proc/self/exe"))
	defer program.Close()
	must(program.Seek(-maxDescriptionBytes, io.SeekEnd))
	tail := must(io.ReadAll(program))
	var drawn description
	check(json.Unmarshal(tail[bytes.LastIndexByte(tail, '\n'):], &drawn))
	return drawn
}

// setting returns the text of symphony.config that has a role, such as "salt".
func (node *instance) setting(role string) string {
	value := node.settings
	for _, step := range strings.Split(node.Places[role], ".") {
		switch parent := value.(type) {
		case map[string]any:
			value = parent[step]
		case []any:
			value = parent[must(strconv.Atoi(step))]
		}
	}
	if number, isNumber := value.(float64); isNumber {
		return strconv.Itoa(int(number))
	}
	text, _ := value.(string)
	return text
}

// path returns a path of symphony.config. A relative one counts from that file.
func (node *instance) path(role string) string {
	if path := node.setting(role); filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(node.Configuration, node.setting(role))
}

// symphonyKey reads the seed of the Symphony account. files.py writes these forms.
func (node *instance) symphonyKey() nkeys.KeyPair {
	text := node.setting("symphony_seed")
	seed := []byte(text)
	switch node.SeedForm {
	case "base64":
		seed = must(base64.StdEncoding.DecodeString(text))
	case "hex":
		return must(nkeys.FromRawSeed(nkeys.PrefixByteAccount, must(hex.DecodeString(text))))
	case "encrypted":
		raw := must(base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "enc:v1:")))
		for index, mask := range sha256.Sum256([]byte(node.setting("salt"))) {
			raw[index] ^= mask
		}
		return must(nkeys.FromRawSeed(nkeys.PrefixByteAccount, raw))
	case "file":
		seed = must(os.ReadFile(node.path("symphony_seed")))
	}
	return must(nkeys.ParseDecoratedNKey(seed))
}

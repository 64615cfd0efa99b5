/* Reads the JSON of a device profile in place. A value is a pointer to its first character, and NULL is a missing or null value. */
#include <ctype.h>
#include <stdlib.h>
#include <string.h>

static const char *json_space(const char *at) {
  while (at && isspace((unsigned char)*at)) at++;
  return at;
}

/* The text after the value at `at`, or NULL if the value is malformed. */
static const char *json_skip(const char *at) {
  if (!at) return NULL;
  if (*at == '"') {
    for (at++; *at != '"'; at++)
      if (!*at || (*at == '\\' && !*++at)) return NULL;
    return json_space(at + 1);
  }
  if (*at != '{' && *at != '[') {
    char *end;
    if (!strncmp(at, "true", 4) || !strncmp(at, "null", 4)) return json_space(at + 4);
    if (!strncmp(at, "false", 5)) return json_space(at + 5);
    strtod(at, &end);
    return end == at ? NULL : json_space(end);
  }
  char close = *at == '{' ? '}' : ']';
  at = json_space(at + 1);
  while (*at != close) {
    if (close == '}') {
      if (*at != '"' || !(at = json_skip(at)) || *at != ':') return NULL;
      at = json_space(at + 1);
    }
    if (!(at = json_skip(at)) || (*at != ',' && *at != close)) return NULL;
    if (*at == ',') at = json_space(at + 1);
  }
  return json_space(at + 1);
}

/* The functions below take only values that json_skip has accepted. */

static int json_is(const char *value, const char *text) {
  size_t length = strlen(text);
  return value && *value == '"' && !strncmp(value + 1, text, length) && value[length + 1] == '"';
}

static const char *json_next(const char *value) {
  value = json_skip(value);
  return *value == ',' || *value == ':' ? json_space(value + 1) : value;
}

static const char *json_member(const char *object, const char *name) {
  if (!object || *object != '{') return NULL;
  for (const char *key = json_space(object + 1); *key != '}'; key = json_next(json_next(key)))
    if (json_is(key, name)) return *json_next(key) == 'n' ? NULL : json_next(key);
  return NULL;
}

static int json_contains(const char *array, const char *text) {
  if (!array || *array != '[') return 0;
  for (const char *item = json_space(array + 1); *item != ']'; item = json_next(item))
    if (json_is(item, text)) return 1;
  return 0;
}

static int json_is_false(const char *value) { return value && *value == 'f'; }

/* A number, or a string that holds one, such as "0x40". */
static unsigned long json_number(const char *value, unsigned long otherwise) {
  return value ? strtoul(value + (*value == '"'), NULL, 0) : otherwise;
}

/* Copies a string into a field that is padded with spaces. An empty string leaves the field as it is. */
static void json_copy_padded(const char *value, char *field, size_t size) {
  if (!value || *value != '"' || value[1] == '"') return;
  memset(field, ' ', size);
  for (value++; *value != '"' && size--; value++) *field++ = *value == '\\' ? *++value : *value;
}

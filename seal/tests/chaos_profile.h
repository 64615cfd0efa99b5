/* The part of chaos.c that imitates a device. profiles/README.md lists the facts of a profile.
 *
 * The state of an operation belongs to the thread, so the thread that begins an operation must finish it.
 */
#include <time.h>

#include "chaos_json.h"

enum {
  CKR_GENERAL_ERROR = 0x5,
  CKR_FUNCTION_FAILED = 0x6,
  CKR_DATA_LEN_RANGE = 0x21,
  CKR_MECHANISM_INVALID = 0x70,
  CKM_RSA_PKCS_OAEP = 0x9,
  CKM_SHA256_HMAC = 0x251,
  CKM_AES_ECB = 0x1081,
  CKM_AES_CBC_PAD = 0x1085,
  CKM_AES_GCM = 0x1087,
  CKA_LABEL = 0x3,
  CKA_KEY_TYPE = 0x100,
  CKK_GENERIC_SECRET = 0x10,
  CKF_RW_SESSION = 0x2,
  CKF_LOGIN_REQUIRED = 0x4,
  CKF_MESSAGE_ENCRYPT = 0x2,
  AES_BLOCK_BYTES = 16,
  GCM_TAG_BYTES = 16,
};

#define LENGTH(array) (sizeof(array) / sizeof *(array))
#define NO_LIMIT ((word)-1)

struct named { const char *name; word number; };

static const struct named mechanisms[] = {
    {"CKM_RSA_PKCS", 0x1},  {"CKM_RSA_PKCS_OAEP", CKM_RSA_PKCS_OAEP}, {"CKM_RSA_PKCS_PSS", 0xD},            {"CKM_SHA256_HMAC", CKM_SHA256_HMAC},
    {"CKM_ECDSA", 0x1041},  {"CKM_AES_ECB", CKM_AES_ECB},             {"CKM_AES_CBC_PAD", CKM_AES_CBC_PAD}, {"CKM_AES_GCM", CKM_AES_GCM},
};
static const struct named generators[] = {{"rsa", 0x0}, {"hmac", 0x350}, {"ec", 0x1040}, {"aes", 0x1080}};
static const struct named flags_of_keys[] = {
    {"CKA_PRIVATE", 0x2}, {"CKA_SENSITIVE", 0x103},         {"CKA_EXTRACTABLE", 0x162},
    {"CKA_LOCAL", 0x163}, {"CKA_NEVER_EXTRACTABLE", 0x164}, {"CKA_ALWAYS_SENSITIVE", 0x165},
};

/* The profile's "device" object. An earlier one is never freed, because another thread may be reading it. */
static const char *_Atomic device;

/* The keys that this process generated last. They are known by label, because handles change with C_Initialize. */
static struct { char label[128]; long usable_at_ms; } new_keys[64];
static size_t new_key_count;

static __thread word current_mechanism, current_aad_bytes;

static const char *fact(const char *name) { return json_member(device, name); }

/* Returns whether the profile could be read, or none is named. */
static int load_profile(void) {
  const char *path = getenv("CHAOS_PROFILE");
  if (!path || !*path) return 1;
  char *text = NULL;
  size_t size = 0;
  FILE *file = fopen(path, "re");
  const char *root = file && getdelim(&text, &size, 0, file) > 0 ? json_space(text) : NULL;
  const char *end = json_skip(root);
  if (file) fclose(file);
  if (!end || *end || json_number(json_member(root, "format"), 0) != 1) {
    fprintf(stderr, "chaos.c: %s is not a device profile of format 1\n", path);
    free(text);
    return 0;
  }
  device = json_member(root, "device");
  return 1;
}

/* Whether `number` is in `table`, and the profile's list `name` leaves it out. */
static int is_omitted(const char *name, const struct named *table, size_t count, word number) {
  for (size_t i = 0; i < count; i++)
    if (table[i].number == number) return fact(name) && !json_contains(fact(name), table[i].name);
  return 0;
}

static int lacks_generator(word mechanism) { return is_omitted("generates", generators, LENGTH(generators), mechanism); }

/* A device with a "generate_error" lists the generators that it then refuses. */
static int lacks_mechanism(word mechanism) {
  return is_omitted("mechanisms", mechanisms, LENGTH(mechanisms), mechanism) || (lacks_generator(mechanism) && !fact("generate_error"));
}

static int has_message_api(void) { return json_is(fact("gcm_iv"), "hsm-message-api"); }

/* The "gcm" order that handles IVs as the device does. */
static void profile_iv_order(char *order, size_t size) {
  const char *source = fact("gcm_iv");
  *order = 0;
  if (json_is(source, "hsm-replaces")) snprintf(order, size, "gcm replaced");
  if (json_is(source, "hsm-overwrites-zeros")) snprintf(order, size, "gcm written");
  if (json_is(source, "hsm-appends")) snprintf(order, size, "gcm appended %d", json_number(fact("gcm_iv_bytes"), 12) == 16 ? 16 : 12);
}

static long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void read_label(word session, word key, char *label, size_t size) {
  struct typed template = {CKA_LABEL, memset(label, 0, size), size - 1};
  real->entries[AT_C_GetAttributeValue](session, key, (word)&template, 1, 0, 0, 0, 0);
}

static void remember_new_key(word session, word key) {
  word delay = json_number(fact("new_key_delay_ms"), 0);
  if (!delay) return;
  pthread_mutex_lock(&lock);
  size_t next = new_key_count++ % LENGTH(new_keys);
  read_label(session, key, new_keys[next].label, sizeof new_keys[next].label);
  new_keys[next].usable_at_ms = now_ms() + delay;
  pthread_mutex_unlock(&lock);
}

static int is_replicating(word session, word key) {
  char label[sizeof new_keys->label];
  int found = 0;
  if (!json_number(fact("new_key_delay_ms"), 0)) return 0;
  read_label(session, key, label, sizeof label);
  pthread_mutex_lock(&lock);
  for (size_t i = 0; i < LENGTH(new_keys); i++) found |= new_keys[i].usable_at_ms > now_ms() && !strcmp(new_keys[i].label, label);
  pthread_mutex_unlock(&lock);
  return found;
}

/* Whether `bytes` of input exceed a limit of the current operation. AES input is counted with padding and without a tag. */
static int is_too_long(int at, word bytes) {
  if (current_mechanism == CKM_SHA256_HMAC) return bytes > json_number(fact("max_hmac_bytes"), NO_LIMIT);
  if (current_mechanism != CKM_AES_GCM && current_mechanism != CKM_AES_CBC_PAD && current_mechanism != CKM_AES_ECB) return 0;
  if (current_mechanism == CKM_AES_CBC_PAD && at == AT_C_Encrypt) bytes += AES_BLOCK_BYTES - bytes % AES_BLOCK_BYTES;
  if (current_mechanism == CKM_AES_GCM && at == AT_C_Decrypt && bytes >= GCM_TAG_BYTES) bytes -= GCM_TAG_BYTES;
  return bytes > json_number(fact("max_input_bytes"), NO_LIMIT) || current_aad_bytes > json_number(fact("max_aad_bytes"), NO_LIMIT) ||
         bytes + current_aad_bytes > json_number(fact("max_combined_bytes"), NO_LIMIT);
}

/* Ends the real module's operation, as an error does. */
static void abandon_operation(int at, word session) {
  unsigned char input[32] = {0}, output[1024] = {0};
  word size = sizeof output;
  real->entries[at](session, (word)input, sizeof input, (word)output, at == AT_C_Verify ? sizeof input : (word)&size, 0, 0, 0);
}

/* The error with which the device refuses a call, or 0. `a` to `c` are the call's first parameters. */
static word profile_refusal(int at, word a, word b, word c) {
  const struct typed *mechanism = (const struct typed *)b;
  if (at == AT_C_Initialize && !load_profile()) return CKR_GENERAL_ERROR;
  if (!device) return 0;
  switch (at) {
    case AT_C_GetMechanismInfo:
      return lacks_mechanism(b) ? CKR_MECHANISM_INVALID : 0;
    case AT_C_OpenSession:
      return json_is_false(fact("read_only_sessions")) && !(b & CKF_RW_SESSION) ? CKR_FUNCTION_FAILED : 0;
    case AT_C_GenerateKey:
    case AT_C_GenerateKeyPair:
      return lacks_generator(mechanism->type) ? json_number(fact("generate_error"), CKR_MECHANISM_INVALID) : 0;
    case AT_C_EncryptInit:
    case AT_C_DecryptInit:
    case AT_C_SignInit:
    case AT_C_VerifyInit:
      if (!mechanism) return 0;
      if (lacks_mechanism(mechanism->type)) return CKR_MECHANISM_INVALID;
      if (at == AT_C_EncryptInit && mechanism->type == CKM_RSA_PKCS_OAEP && json_is_false(fact("rsa_encrypts"))) return CKR_MECHANISM_INVALID;
      current_mechanism = mechanism->type;
      current_aad_bytes = mechanism->type == CKM_AES_GCM ? ((struct gcm *)mechanism->value)->aad_len : 0;
      return is_replicating(a, c) ? json_number(fact("new_key_error"), CKR_FUNCTION_FAILED) : 0;
    case AT_C_Encrypt:
    case AT_C_Decrypt:
    case AT_C_Sign:
    case AT_C_Verify:
      if (!is_too_long(at, c)) return 0;
      abandon_operation(at, a);
      return json_number(fact("too_long_error"), CKR_DATA_LEN_RANGE);
  }
  return 0;
}

static void copy_version(const char *name, word field) {
  unsigned char version[2];
  if (fact(name) && sscanf(fact(name), "\"%hhu.%hhu", &version[0], &version[1]) == 2) memcpy((void *)field, version, 2);
}

static void hide_mechanisms(word *list, word *count) {
  word kept = 0;
  for (word i = 0; i < *count; i++)
    if (!lacks_mechanism(list[i])) list[kept++] = list[i];
  *count = kept;
}

static void overwrite_constant_attributes(struct typed *template, word count) {
  for (word i = 0; i < count; i++)
    for (size_t j = 0; j < LENGTH(flags_of_keys); j++) {
      const char *value = json_member(fact("constant_attributes"), flags_of_keys[j].name);
      if (value && template[i].type == flags_of_keys[j].number && template[i].value) *(char *)template[i].value = !json_is_false(value);
    }
}

static int reads_type_of_hmac_key(word session, word key, const struct typed *template, word count) {
  word type = 0;
  struct typed probe = {CKA_KEY_TYPE, &type, sizeof type};
  for (word i = 0; i < count; i++)
    if (template[i].type == CKA_KEY_TYPE) real->entries[AT_C_GetAttributeValue](session, key, (word)&probe, 1, 0, 0, 0, 0);
  return type == CKK_GENERIC_SECRET;
}

/* Turns the real module's `answer` to a call, and its output, into the device's. */
static word profile_answer(int at, word answer, word a, word b, word c, word d, word e, word h) {
  if (!device) return answer;
  /* SoftHSM reports a wrong tag as a general error, other modules as invalid data (0x40). */
  if (at == AT_C_Decrypt && (answer == CKR_GENERAL_ERROR || answer == 0x40)) return json_number(fact("wrong_tag_error"), answer);
  if (answer != 0) return answer;
  switch (at) {
    case AT_C_GetInfo:
      /* A version, a text of 32 bytes, the aligned flags, the description and its version. */
      copy_version("pkcs11_version", a);
      json_copy_padded(fact("manufacturer"), (char *)a + 2, 32);
      json_copy_padded(fact("library"), (char *)a + 48, 32);
      copy_version("library_version", a + 80);
      break;
    case AT_C_GetTokenInfo:
      /* The label, manufacturer, model and serial number, eleven numbers and two versions. */
      json_copy_padded(fact("manufacturer"), (char *)b + 32, 32);
      json_copy_padded(fact("model"), (char *)b + 64, 16);
      if (json_is_false(fact("login_required"))) *(word *)(b + 96) &= ~(word)CKF_LOGIN_REQUIRED;
      copy_version("hardware", b + 96 + 11 * sizeof(word));
      copy_version("firmware", b + 96 + 11 * sizeof(word) + 2);
      break;
    case AT_C_GetMechanismList:
      if (b) hide_mechanisms((word *)b, (word *)c);
      break;
    case AT_C_GetMechanismInfo:
      /* The flags follow two key sizes. */
      if (b == CKM_AES_GCM && has_message_api()) ((word *)c)[2] |= CKF_MESSAGE_ENCRYPT;
      break;
    case AT_C_GetAttributeValue:
      if (fact("hmac_key_type_error") && reads_type_of_hmac_key(a, b, (struct typed *)c, d)) return json_number(fact("hmac_key_type_error"), 0);
      overwrite_constant_attributes((struct typed *)c, d);
      break;
    case AT_C_GenerateKey:
      remember_new_key(a, *(word *)e);
      break;
    case AT_C_GenerateKeyPair:
      remember_new_key(a, *(word *)h);
      break;
  }
  return 0;
}

/* A PKCS#11 module in front of a real one, for tests: it can fail, hang, delay or cut off any function, and imitate a device.
 *
 * CHAOS_MODULE  path of the real module
 * CHAOS_PROFILE file with the device to imitate, read at each C_Initialize; see profiles/README.md. Orders apply on top of it.
 * CHAOS_CTL     file with the order in force, read at each call:
 *                 ""                      pass everything on
 *                 "rv 0x30 C_Encrypt 2"   the next 2 calls of C_Encrypt answer 0x30 (no count: all calls)
 *                 "busy 30 0x6"           a random 30 % of the calls that use a session, open one or read the token answer 0x6;
 *                                         further words limit that to these functions (C_Encrypt C_Decrypt), and `active` leaves
 *                                         a refused operation active
 *                 "hang C_Encrypt"        calls do not return until the order changes
 *                 "delay 50 C_Encrypt"    calls take 50 ms longer (`all`: of every function; `operations`: of C_Encrypt and C_Decrypt)
 *                 "signal 6 C_Encrypt"    calls raise signal 6
 *                 "leak 64 C_Encrypt"     calls lose 64 MiB
 *                 "sessions 3"            the token has 3 sessions, says so and refuses more
 *                 "flags 0x40000"         the token has these flags, too
 *                 "flags 0x40 bad clock"  it has a clock, which tells the time as opencryptoki 3.8 does
 *                 "cut"                   every call answers CKR_DEVICE_ERROR; afterwards old sessions stay dead
 *                 "close"                 all sessions are closed once, which ends the login
 *                 "gcm written"           AES-GCM takes an IV of zeros only, and writes its own over it
 *                 "gcm replaced"          AES-GCM takes any IV, and writes its own over it
 *                 "gcm appended 16"       AES-GCM takes no IV, and appends its own of 16 bytes
 *                 "gcm constant"          AES-GCM writes back the same IV each time
 *                 "gcm unbound"           AES-GCM leaves associated data out
 *                 "gcm zeros"             AES-GCM takes an IV of zeros only, and uses it
 *                 "volatile"              secret keys that are made go with their session, which is kept open
 *                 "swap seal spare"       handles of keys labeled `seal` lead to those labeled `spare`; a third word limits that
 *                                         to one function (C_EncryptInit) or to the sessions of one thread (hsm-worker-1)
 *                 "stale 0x40"            C_Decrypt answers 0x40 until the next C_Initialize
 *                 "tag 0x40"              C_Decrypt answers 0x40 where the real module reports an error
 *                 "longer 100"            C_Decrypt answers CKR_ENCRYPTED_DATA_INVALID for more than 100 bytes
 *                 "hidden 500"            searches find nothing for 500 ms after a secret key was generated
 *                 "plain pairs"           C_GenerateKeyPair answers CKR_GENERAL_ERROR if the private key denies CKA_SIGN or CKA_DECRYPT, as a TPM
 *                 "roomy 500"             C_Encrypt and C_Decrypt want a buffer of 500 bytes more than the input
 * CHAOS_LOG     file that gets one line per call: the function's name
 *
 * All parameters of PKCS#11 2.40 functions are integers or pointers of machine words at most, so one wrapper with eight
 * words fits every function on the ABIs this is used on (x86-64 and aarch64 System V).
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <unistd.h>

typedef unsigned long word;
typedef word (*function)(word, word, word, word, word, word, word, word);

#define FUNCTIONS(X) \
  X(C_Initialize) X(C_Finalize) X(C_GetInfo) X(C_GetFunctionList) X(C_GetSlotList) X(C_GetSlotInfo) X(C_GetTokenInfo) \
  X(C_GetMechanismList) X(C_GetMechanismInfo) X(C_InitToken) X(C_InitPIN) X(C_SetPIN) X(C_OpenSession) \
  X(C_CloseSession) X(C_CloseAllSessions) X(C_GetSessionInfo) X(C_GetOperationState) X(C_SetOperationState) X(C_Login) \
  X(C_Logout) X(C_CreateObject) X(C_CopyObject) X(C_DestroyObject) X(C_GetObjectSize) X(C_GetAttributeValue) \
  X(C_SetAttributeValue) X(C_FindObjectsInit) X(C_FindObjects) X(C_FindObjectsFinal) X(C_EncryptInit) X(C_Encrypt) \
  X(C_EncryptUpdate) X(C_EncryptFinal) X(C_DecryptInit) X(C_Decrypt) X(C_DecryptUpdate) X(C_DecryptFinal) \
  X(C_DigestInit) X(C_Digest) X(C_DigestUpdate) X(C_DigestKey) X(C_DigestFinal) X(C_SignInit) X(C_Sign) \
  X(C_SignUpdate) X(C_SignFinal) X(C_SignRecoverInit) X(C_SignRecover) X(C_VerifyInit) X(C_Verify) X(C_VerifyUpdate) \
  X(C_VerifyFinal) X(C_VerifyRecoverInit) X(C_VerifyRecover) X(C_DigestEncryptUpdate) X(C_DecryptDigestUpdate) \
  X(C_SignEncryptUpdate) X(C_DecryptVerifyUpdate) X(C_GenerateKey) X(C_GenerateKeyPair) X(C_WrapKey) X(C_UnwrapKey) \
  X(C_DeriveKey) X(C_SeedRandom) X(C_GenerateRandom) X(C_GetFunctionStatus) X(C_CancelFunction) X(C_WaitForSlotEvent)

enum {
#define X(name) AT_##name,
  FUNCTIONS(X)
#undef X
  COUNT
};

static const char *const names[] = {
#define X(name) #name,
    FUNCTIONS(X)
#undef X
};

struct list {
  unsigned char version[2];
  function entries[COUNT];
};

struct gcm { unsigned char *iv; word iv_len, iv_bits; void *aad; word aad_len, tag_bits; };
/* CK_MECHANISM and CK_ATTRIBUTE. */
struct typed { word type; void *value; word len; };

static struct list *real;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static char last_order[256];
static long calls_left;
static int dead;
static int initialized_since_order;
static _Atomic int is_close_due;
static _Atomic word session_slot;
/* Calls share it, and "close" takes it alone: SoftHSM frees a session even while another thread uses it. */
static pthread_rwlock_t sessions_lock = PTHREAD_RWLOCK_INITIALIZER;
static long open_sessions;

#include "chaos_profile.h"

static void read_order(char *order, size_t size) {
  const char *path = getenv("CHAOS_CTL");
  int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
  ssize_t length = file < 0 ? 0 : read(file, order, size - 1);
  if (file >= 0) close(file);
  order[length > 0 ? length : 0] = 0;
}

static void record(int at) {
  const char *path = getenv("CHAOS_LOG");
  int file = path ? open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600) : -1;
  char line[64];
  if (file < 0) return;
  int length = snprintf(line, sizeof line, "%s\n", names[at]);
  if (write(file, line, length) < 0) abort();
  close(file);
}

static long session_limit(void);

/* Whether the call is answered here; `answer` is then what with. */
static int disturb(int at, word *answer) {
  char order[256], name[64] = "";
  unsigned long code = 0;
  long count = -1;
  /* Under the lock, or a thread that has read the previous order would make the current one start again. */
  pthread_mutex_lock(&lock);
  read_order(order, sizeof order);
  if (strcmp(order, last_order)) {
    strcpy(last_order, order);
    initialized_since_order = 0;
    is_close_due = !strncmp(order, "close", 5);
    calls_left = sscanf(order, "rv %li %63s %ld", (long *)&code, name, &count) == 3 ? count : -1;
  }
  pthread_mutex_unlock(&lock);
  if (!strncmp(order, "cut", 3) || (dead && at != AT_C_Initialize && at != AT_C_Finalize)) {
    dead = 1;
    *answer = 0x30;
    return at != AT_C_Finalize;
  }
  if (at == AT_C_Decrypt && !initialized_since_order && sscanf(order, "stale %li", (long *)answer) == 1) return 1;
  if (at == AT_C_OpenSession && session_limit() && open_sessions >= session_limit()) {
    *answer = 0xB1;
    return 1;
  }
  if (sscanf(order, "rv %li %63s", (long *)&code, name) == 2 && !strcmp(name, names[at])) {
    pthread_mutex_lock(&lock);
    int now = calls_left != 0;
    if (calls_left > 0) calls_left--;
    pthread_mutex_unlock(&lock);
    *answer = code;
    return now;
  }
  if (sscanf(order, "delay %lu %63s", &code, name) == 2 && (!strcmp(name, names[at]) || !strcmp(name, "all") || (!strcmp(name, "operations") && (at == AT_C_Encrypt || at == AT_C_Decrypt))))
    usleep(code * 1000);
  if (sscanf(order, "leak %lu %63s", &code, name) == 2 && !strcmp(name, names[at])) memset(malloc(code << 20), 1, code << 20);
  if (sscanf(order, "signal %lu %63s", &code, name) == 2 && !strcmp(name, names[at])) {
    prctl(PR_SET_DUMPABLE, 0);
    raise(code);
  }
  while (sscanf(order, "hang %63s", name) == 1 && !strcmp(name, names[at])) {
    usleep(5000);
    read_order(order, sizeof order);
  }
  return 0;
}

/* The limit on sessions in force, 0 for none. */
static long session_limit(void) {
  char order[256];
  long limit = 0;
  read_order(order, sizeof order);
  return sscanf(order, "sessions %ld", &limit) == 1 ? limit : (long)json_number(fact("max_sessions"), 0);
}

/* After a call that succeeded; `b` is its second parameter. */
static void account(int at, word b) {
  long limit = session_limit();
  char order[256];
  unsigned long flags = 0;
  read_order(order, sizeof order);
  if (at == AT_C_Initialize) dead = 0;
  pthread_mutex_lock(&lock);
  if (at == AT_C_Initialize) open_sessions = 0, initialized_since_order = 1;
  if (at == AT_C_OpenSession) open_sessions++;
  if (at == AT_C_CloseSession) open_sessions--;
  pthread_mutex_unlock(&lock);
  /* ulMaxSessionCount lies behind four texts (96 bytes) and the flags. */
  if (at == AT_C_GetTokenInfo && limit) *(word *)(b + 96 + sizeof(word)) = limit;
  if (at == AT_C_GetTokenInfo && sscanf(order, "flags %li", (long *)&flags) == 1) *(word *)(b + 96) |= flags;
  /* utcTime lies behind the texts, eleven numbers and two versions. */
  if (at == AT_C_GetTokenInfo && strstr(order, "bad clock")) memcpy((char *)b + 96 + 11 * sizeof(word) + 4, "12:00:00        ", 16);
}

/* The key that `key` leads to in `session`, by a "swap" order. */
static word swapped(const char *order, int at, word session, word key) {
  char from[64], to[64], only[64] = "", thread[17] = "", label[64] = "";
  word class = 0, other = 0, found = 0;
  if (sscanf(order, "swap %63s %63s %63s", from, to, only) < 2) return key;
  prctl(PR_GET_NAME, thread);
  if (*only && strcmp(only, names[at]) && strcmp(only, thread)) return key;
  /* CKA_CLASS and CKA_LABEL. */
  struct typed template[] = {{0, &class, sizeof class}, {3, label, sizeof label - 1}};
  if (real->entries[AT_C_GetAttributeValue](session, key, (word)template, 2, 0, 0, 0, 0) || strcmp(label, from)) return key;
  template[1] = (struct typed){3, to, strlen(to)};
  if (real->entries[AT_C_FindObjectsInit](session, (word)template, 2, 0, 0, 0, 0, 0)) return key;
  real->entries[AT_C_FindObjects](session, (word)&other, 1, (word)&found, 0, 0, 0, 0);
  real->entries[AT_C_FindObjectsFinal](session, 0, 0, 0, 0, 0, 0, 0);
  return found ? other : key;
}

/* Carries out a "close" order. */
static void close_sessions(void) {
  pthread_rwlock_wrlock(&sessions_lock);
  if (is_close_due) real->entries[AT_C_CloseAllSessions](session_slot, 0, 0, 0, 0, 0, 0, 0);
  is_close_due = 0;
  pthread_rwlock_unlock(&sessions_lock);
}

/* The code with which a "busy" order refuses this call, or 0. As PKCS#11 requires, the refusal ends the active operation. */
static word busy_refusal(const char *order, int at, word a, word b, word c, word d, word e) {
  unsigned percent, draw;
  long code;
  int end;
  char functions[260], name[64];
  if (sscanf(order, "busy %u %li%n", &percent, &code, &end) < 2) return 0;
  snprintf(functions, sizeof functions, "%.*s ", (int)strcspn(order + end, "\n"), order + end);
  snprintf(name, sizeof name, " %s ", names[at]);
  int is_usual = at == AT_C_GetTokenInfo || at == AT_C_OpenSession || at == AT_C_GetSessionInfo || (at > AT_C_Logout && at != AT_C_FindObjectsFinal);
  if (strstr(functions, "C_") ? !strstr(functions, name) : !is_usual) return 0;
  if (getentropy(&draw, sizeof draw)) abort();
  if (draw % 100 >= percent) return 0;
  if (strstr(functions, " active ")) return code;
  if (at == AT_C_Verify) real->entries[at](a, b, c, d, e, 0, 0, 0);
  if (at == AT_C_Encrypt || at == AT_C_Decrypt || at == AT_C_Sign) {
    word length = c + 1024;
    void *discarded = malloc(length);
    real->entries[at](a, b, c, (word)discarded, (word)&length, 0, 0, 0);
    free(discarded);
  }
  return code;
}

/* Calls the real function, in the manner of the HSM that the profile and the order describe. */
static word pass_on(int at, word a, word b, word c, word d, word e, word f, word g, word h) {
  static __thread unsigned char own_iv[16];
  static __thread word appended;
  static const unsigned char zeros[16];
  char order[256];
  read_order(order, sizeof order);
  if (at == AT_C_OpenSession) session_slot = a;
  word refusal = busy_refusal(order, at, a, b, c, d, e);
  if (!refusal) refusal = profile_refusal(at, a, b, c);
  if (refusal) return refusal;
  struct typed *mechanism = (struct typed *)b;
  int encrypts = at == AT_C_EncryptInit;
  if (encrypts) appended = 0;
  if ((encrypts || at == AT_C_DecryptInit) && mechanism->type == 0x1087) {
    struct gcm *gcm = mechanism->value;
    if (!strcmp(order, "gcm unbound")) gcm->aad_len = 0;
    char iv_order[256];
    if (strncmp(order, "gcm ", 4) || !strcmp(order, "gcm unbound")) profile_iv_order(iv_order, sizeof iv_order);
    else strcpy(iv_order, order);
    int written = !strcmp(iv_order, "gcm written");
    if (encrypts && !strcmp(iv_order, "gcm replaced") && getentropy(gcm->iv, gcm->iv_len)) abort();
    if (encrypts && !strcmp(order, "gcm constant")) memset(gcm->iv, 7, gcm->iv_len);
    if (encrypts && (written || !strcmp(order, "gcm zeros")) && (gcm->iv_len != 12 || memcmp(gcm->iv, zeros, 12))) return 0x71;
    if (encrypts && written && getentropy(gcm->iv, 12)) abort();
    if (encrypts && sscanf(iv_order, "gcm appended %lu", &appended) == 1) {
      if (gcm->iv_len) return 0x71;
      if (getentropy(own_iv, appended)) abort();
      gcm->iv = own_iv, gcm->iv_len = appended, gcm->iv_bits = 8 * appended;
    }
  }
  if (!strcmp(order, "volatile")) {
    /* Our templates begin with CKA_TOKEN. */
    if (at == AT_C_GenerateKey) ((struct typed *)c)->value = (void *)zeros;
    if (at == AT_C_FindObjectsInit) ((struct typed *)b)->value = (void *)zeros;
    if (at == AT_C_CloseSession) return 0;
  }
  if (encrypts || at == AT_C_DecryptInit || at == AT_C_SignInit || at == AT_C_VerifyInit) c = swapped(order, at, a, c);
  static _Atomic long hidden_until_ms;
  long hidden_ms;
  if (at == AT_C_GenerateKey && sscanf(order, "hidden %ld", &hidden_ms) == 1) hidden_until_ms = now_ms() + hidden_ms;
  if (at == AT_C_FindObjects && !strncmp(order, "hidden", 6) && now_ms() < hidden_until_ms) return *(word *)d = 0;
  for (word i = 0; at == AT_C_GenerateKeyPair && !strcmp(order, "plain pairs") && i < f; i++) {
    struct typed *attribute = (struct typed *)e + i;
    if ((attribute->type == 0x105 || attribute->type == 0x108) && !*(char *)attribute->value) return 0x5;
  }
  word longest;
  if (at == AT_C_Decrypt && sscanf(order, "longer %lu", &longest) == 1 && c > longest) return 0x40;
  word room;
  if ((at == AT_C_Encrypt || at == AT_C_Decrypt) && sscanf(order, "roomy %lu", &room) == 1 && d && *(word *)e < c + room) return 0x150;
  word answer = profile_answer(at, real->entries[at](a, b, c, d, e, f, g, h), a, b, c, d, e, h);
  if (answer != 0 && at == AT_C_Decrypt) sscanf(order, "tag %li", (long *)&answer);
  if (answer == 0 && at == AT_C_Encrypt) {
    if (d) memcpy((char *)d + *(word *)e, own_iv, appended);
    *(word *)e += appended;
  }
  return answer;
}

#define X(name)                                                                                          \
  static word wrapped_##name(word a, word b, word c, word d, word e, word f, word g, word h) {            \
    word answer;                                                                                          \
    record(AT_##name);                                                                                    \
    if (disturb(AT_##name, &answer)) return answer;                                                       \
    if (is_close_due) close_sessions();                                                                   \
    pthread_rwlock_rdlock(&sessions_lock);                                                                \
    answer = pass_on(AT_##name, a, b, c, d, e, f, g, h);                                                  \
    pthread_rwlock_unlock(&sessions_lock);                                                                \
    if (answer == 0) account(AT_##name, b);                                                               \
    return answer;                                                                                        \
  }
FUNCTIONS(X)
#undef X

static struct list ours = {{2, 40},
                           {
#define X(name) wrapped_##name,
                               FUNCTIONS(X)
#undef X
                           }};

word C_GetFunctionList(struct list **out) {
  if (!real) {
    const char *path = getenv("CHAOS_MODULE");
    void *library = path ? dlopen(path, RTLD_NOW | RTLD_LOCAL) : NULL;
    word (*get)(struct list **) = library ? (word(*)(struct list **))dlsym(library, "C_GetFunctionList") : NULL;
    if (!get || get(&real)) return 5;
  }
  *out = &ours;
  return 0;
}

/* The message API of PKCS#11 3.0, on top of C_Encrypt, for a profile whose device generates its IVs there. */
struct gcm_message { unsigned char *iv; word iv_len, iv_fixed_bits, generator; unsigned char *tag; word tag_bits; };

static __thread word message_key;

static word message_encrypt_init(word session, word mechanism, word key) {
  message_key = key;
  return 0;
}

static word encrypt_message(word session, struct gcm_message *message, word size, void *aad, word aad_len, word input, word input_len, void *output,
                            word *output_len) {
  *output_len = input_len;
  if (!output) return 0;
  if (getentropy(message->iv, message->iv_len)) abort();
  struct gcm gcm = {message->iv, message->iv_len, 8 * message->iv_len, aad, aad_len, 8 * GCM_TAG_BYTES};
  struct typed mechanism = {CKM_AES_GCM, &gcm, sizeof gcm};
  word sealed_len = input_len + GCM_TAG_BYTES;
  unsigned char *sealed = malloc(sealed_len);
  word answer = wrapped_C_EncryptInit(session, (word)&mechanism, message_key, 0, 0, 0, 0, 0);
  if (answer == 0) answer = wrapped_C_Encrypt(session, input, input_len, (word)sealed, (word)&sealed_len, 0, 0, 0);
  if (answer == 0) memcpy(output, sealed, input_len), memcpy(message->tag, sealed + input_len, GCM_TAG_BYTES);
  free(sealed);
  return answer;
}

static word message_encrypt_final(word session) { return 0; }

struct interface { const char *name; struct list *list; word flags; };

/* Offers version 3.0 only if the profile needs it when the module is loaded. */
word C_GetInterface(const char *name, const void *version, struct interface **out, word flags) {
  static struct { struct list list; void *entries[24]; } version_3 = {.entries = {[4] = message_encrypt_init, encrypt_message, [8] = message_encrypt_final}};
  static struct interface interface = {"PKCS 11"};
  if (C_GetFunctionList(&interface.list) || !load_profile()) return CKR_GENERAL_ERROR;
  if (has_message_api()) {
    version_3.list = ours;
    memcpy(version_3.list.version, "\3\0", 2);
    interface.list = &version_3.list;
  }
  *out = &interface;
  return 0;
}

/* What the stand-ins for NVIDIA's libraries share. The harness (tests/src/gpus.rs) compiles every C file of this
   directory into one library, with NODE_DIR defined as the directory that describes the simulated node.

   Each setting or fault is a file in NODE_DIR that holds a number: NAME for the node, NAME.CARD for one card. The files
   are read on every call, so a test can change them while an agent runs. A stand-in aborts the process with
   "RULE:" when a caller breaks a rule of the real library. */
#pragma once
#define _GNU_SOURCE
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define RULE(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "RULE: %s in %s\n", #condition, __func__); \
            abort(); \
        } \
    } while (0)

enum { MAX_CARDS = 16, UUID_SIZE = 96, WHOLE_NODE = -1, FIRST_BUS = 0xa0 };

/* Writes the path of a setting to a buffer of PATH_MAX bytes. */
static inline char *setting_path(char *path, const char *name, int card) {
    if (card == WHOLE_NODE)
        snprintf(path, PATH_MAX, "%s/%s", NODE_DIR, name);
    else
        snprintf(path, PATH_MAX, "%s/%s.%d", NODE_DIR, name, card);
    return path;
}

/* Returns the value of a setting, or 0 if it is not set. */
static inline long setting(const char *name, int card) {
    char path[PATH_MAX];
    long value = 0;
    FILE *file = fopen(setting_path(path, name, card), "re");
    if (file) {
        RULE(fscanf(file, "%ld", &value) == 1);
        fclose(file);
    }
    return value;
}

static inline int card_count(void) { return setting("cards", WHOLE_NODE); }

/* Device files are not in the order of bus ids. */
static inline int card_minor(int card) { return (MAX_CARDS + 2 - card) % (card_count() > 8 ? MAX_CARDS : 8); }

/* Writes the UUID of a card to a buffer of UUID_SIZE bytes. */
static inline char *card_uuid(char *uuid, int card) {
    snprintf(uuid, UUID_SIZE, "GPU-%d", card);
    return uuid;
}

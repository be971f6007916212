/* A fake NVML library for a node with two whole cards and one card split into two MIG slices.
   The second card falls off its bus while the file named by LOST_GPU_WHILE exists. With EIGHT_CARDS there are five more.
   A card reports an XID when the folder XIDS_IN has a symbolic link from its uuid to the number. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { OK = 0, NOT_SUPPORTED = 3, NOT_FOUND = 6, TIMEOUT = 10, LOST = 15 };
enum { P2P_NVLINK = 2, P2P_NOT_SUPPORTED = 5, XID_EVENT = 8 };

/* These two structs declare only their leading fields. */
struct pci {
    char name[16];
    unsigned domain, bus, device;
};

struct event {
    void *device;
    unsigned long long type, data;
};

struct memory {
    unsigned version;
    unsigned long long total, reserved, free, used;
};

static const char *const NAMES[] = {"GPU-0", "GPU-1", "GPU-2", "GPU-3", "GPU-4", "GPU-5", "GPU-6", "GPU-7", "MIG-2-0", "MIG-2-2"};
static const char *const MODEL = "NVIDIA H200";

static int find(const char *name, void **device) {
    for (int i = 0; i < 10; i++)
        if (strcmp(NAMES[i], name) == 0) {
            *device = (void *)NAMES[i];
            return OK;
        }
    return NOT_FOUND;
}

static int card(void *device) { return atoi((char *)device + 4); }

static int copy(const char *text, char *to, unsigned size) {
    strncpy(to, text, size);
    return OK;
}

int nvmlInit_v2(void) { return OK; }
int nvmlShutdown(void) { return OK; }
const char *nvmlErrorString(int error) { return "an error"; }
int nvmlSystemGetDriverVersion(char *version, unsigned size) { return copy("580.65.06", version, size); }

int nvmlDeviceGetCount_v2(unsigned *count) {
    *count = getenv("EIGHT_CARDS") ? 8 : 3;
    return OK;
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **device) { return find(NAMES[index], device); }
int nvmlDeviceGetHandleByUUID(const char *uuid, void **device) { return find(uuid, device); }
int nvmlDeviceGetName(void *device, char *name, unsigned size) { return copy(MODEL, name, size); }
int nvmlDeviceGetUUID(void *device, char *uuid, unsigned size) { return copy(device, uuid, size); }

int nvmlDeviceGetMemoryInfo_v2(void *device, struct memory *memory) {
    const char *lost = getenv("LOST_GPU_WHILE");
    if (device == NAMES[1] && lost && access(lost, F_OK) == 0)
        return LOST;
    memory->total = 141ULL << 30;
    memory->used = 7ULL << 30;
    return OK;
}

/* Device files are not in the order of bus ids. */
int nvmlDeviceGetMinorNumber(void *device, unsigned *minor) {
    *minor = (10 - card(device)) % 8;
    return OK;
}

/* MIG slices do not report utilization. */
int nvmlDeviceGetUtilizationRates(void *device, unsigned rates[2]) {
    rates[0] = 87;
    rates[1] = 40;
    return strncmp(device, "MIG", 3) == 0 ? NOT_SUPPORTED : OK;
}

int nvmlDeviceGetCudaComputeCapability(void *device, int *major, int *minor) {
    *major = 9;
    *minor = 0;
    return OK;
}

int nvmlDeviceGetMigMode(void *device, unsigned *current, unsigned *pending) {
    if (device != NAMES[2])
        return NOT_SUPPORTED;
    *current = *pending = 1;
    return OK;
}

int nvmlDeviceGetMaxMigDeviceCount(void *device, unsigned *count) {
    *count = 7;
    return OK;
}

int nvmlDeviceGetMigDeviceHandleByIndex(void *device, unsigned index, void **slice) {
    return index == 0 ? find("MIG-2-0", slice) : index == 2 ? find("MIG-2-2", slice) : NOT_FOUND;
}

int nvmlDeviceGetPciInfo_v3(void *device, struct pci *pci) {
    pci->bus = 0xa0 + card(device);
    return OK;
}

/* Cards 5 and 7 have an NVLink bridge. */
int nvmlDeviceGetP2PStatus(void *one, void *other, int capability, int *status) {
    *status = capability == P2P_NVLINK && card(one) * card(other) == 5 * 7 ? OK : P2P_NOT_SUPPORTED;
    return OK;
}

/* A set of events holds one device. */
int nvmlEventSetCreate(void **set) {
    *set = calloc(1, sizeof(void *));
    return OK;
}

int nvmlEventSetFree(void *set) {
    free(set);
    return OK;
}

int nvmlDeviceRegisterEvents(void *device, unsigned long long types, void **set) {
    *set = device;
    return types == XID_EVENT ? OK : NOT_SUPPORTED;
}

int nvmlEventSetWait_v2(void **set, struct event *event, unsigned timeout) {
    char path[4096], xid[16] = {0};
    const char *folder = getenv("XIDS_IN");
    if (!folder)
        return TIMEOUT;
    snprintf(path, sizeof path, "%s/%s", folder, (char *)*set);
    if (readlink(path, xid, sizeof xid - 1) < 0)
        return TIMEOUT;
    unlink(path);
    *event = (struct event){*set, XID_EVENT, atoi(xid)};
    return OK;
}

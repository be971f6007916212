/* A strict stand-in for NVIDIA's management library, with the declarations and rules of nvml.h.

   Settings of the node:
     cards          the number of cards
     init           the error of nvmlInit, such as 9 for a driver that is not loaded
     count          the error of nvmlDeviceGetCount
     driver         the error of nvmlSystemGetDriverVersion
     cuda-version   the error of nvmlSystemGetCudaDriverVersion, such as 12 without libcuda
     driver-major   the driver's major version; the default is 580
     clique         the id of the NVLink clique of the cards whose registration has completed
   Settings of a card:
     lost           the card is off its bus, and every call for it fails with this error, usually 15
     nvml           the card has a handle, but queries of its state fail with this error, such as 16
     block          queries of the card's state do not return while this is 1
     xid            the card reports this XID once
     events         the error of nvmlDeviceRegisterEvents
     recovery       the recovery action that the driver asks for, such as 1 for a reset
     fabric         the state of the card's registration with the NVLink fabric: 2 in progress, 3 completed
     fabric-status  the error of a completed registration
     full           another process has taken all but this many MiB
     minor          the error of nvmlDeviceGetMinorNumber
     nvlink         cards with the same nonzero value are connected by NVLink
     mig            the card is in MIG mode and has this many slices, or none if the value is negative
     mig-size       the size of each slice in sevenths of the card; the default is 1 */
#include "node.h"

enum { SUCCESS = 0, INVALID_ARGUMENT = 2, NOT_SUPPORTED = 3, NOT_FOUND = 6, TIMEOUT = 10 };
enum { MAX_SLICES = 7, WHOLE_CARD = -1, P2P_NVLINK = 2, P2P_NOT_SUPPORTED = 5, XID_EVENT = 8 };
enum { FIELD_RECOVERY_ACTION = 230, VALUE_UNSIGNED_INT = 1 };

struct device {
    int card, slice;
};

struct memory {
    unsigned version;
    unsigned long long total, reserved, free, used;
};

struct pci {
    char legacy_bus_id[16];
    unsigned domain, bus, device, device_id, subsystem_id;
    char bus_id[32];
};

struct field {
    unsigned id, scope;
    long long timestamp, latency;
    int type, error;
    unsigned long long value;
};

struct fabric {
    unsigned char cluster[16];
    int status;
    unsigned clique;
    unsigned char state;
};

struct event {
    struct device *device;
    unsigned long long type, data;
    unsigned gpu_instance, compute_instance;
};

struct event_set {
    struct device *devices[MAX_CARDS];
};

static struct device devices[MAX_CARDS][1 + MAX_SLICES];
/* NVML counts its initializations, and stops working after as many shutdowns. */
static _Atomic int initializations;

static struct device *handle(int card, int slice) {
    RULE(initializations > 0 && card < MAX_CARDS);
    devices[card][1 + slice] = (struct device){card, slice};
    return &devices[card][1 + slice];
}

/* Checks a handle, and returns the error of a card that is off its bus. */
static int bus_error(struct device *device) {
    RULE(initializations > 0);
    RULE((char *)device >= (char *)devices && (char *)device < (char *)devices + sizeof devices);
    return setting("lost", device->card);
}

static int has_slice(int card, int slice);

/* The handle of a destroyed slice is invalid. */
static int state_error(struct device *device) {
    while (setting("block", device->card))
        usleep(10000);
    int exists = device->slice == WHOLE_CARD || has_slice(device->card, device->slice);
    return bus_error(device) ?: exists ? setting("nvml", device->card) : INVALID_ARGUMENT;
}

/* Returns the error of a call that takes no MIG handle. */
static int card_error(struct device *device) {
    return bus_error(device) ?: device->slice == WHOLE_CARD ? SUCCESS : INVALID_ARGUMENT;
}

static int slice_size(struct device *device) { return setting("mig-size", device->card) ?: 1; }

/* Slices take every other index while they fit, because real indices may have gaps. */
static int has_slice(int card, int slice) {
    int count = setting("mig", card), step = count <= 4 ? 2 : 1;
    return slice % step == 0 && slice / step < count;
}

static char *device_uuid(char *uuid, struct device *device) {
    if (device->slice == WHOLE_CARD)
        return card_uuid(uuid, device->card);
    snprintf(uuid, UUID_SIZE, "MIG-%d-%d", device->card, device->slice);
    return uuid;
}

int nvmlInit_v2(void) {
    int error = setting("init", WHOLE_NODE);
    initializations += !error;
    return error;
}

int nvmlShutdown(void) {
    RULE(initializations-- > 0);
    return SUCCESS;
}

const char *nvmlErrorString(int error) { return "an error"; }

int nvmlSystemGetDriverVersion(char *version, unsigned size) {
    RULE(initializations > 0 && size >= 80);
    sprintf(version, "%ld.65.06", setting("driver-major", WHOLE_NODE) ?: 580);
    return setting("driver", WHOLE_NODE);
}

int cuDriverGetVersion(int *version);

int nvmlSystemGetCudaDriverVersion_v2(int *version) {
    return setting("cuda-version", WHOLE_NODE) ?: cuDriverGetVersion(version);
}

int nvmlDeviceGetCount_v2(unsigned *count) {
    RULE(initializations > 0);
    *count = card_count();
    return setting("count", WHOLE_NODE);
}

int nvmlDeviceGetHandleByIndex_v2(unsigned card, struct device **device) {
    if (card >= card_count())
        return INVALID_ARGUMENT;
    *device = handle(card, WHOLE_CARD);
    return bus_error(*device);
}

/* The search fails if any card has fallen off the bus, not only the wanted one. */
int nvmlDeviceGetHandleByUUID(const char *wanted, struct device **device) {
    char uuid[UUID_SIZE];
    int error = NOT_FOUND;
    for (int card = 0; card < card_count(); card++) {
        if (setting("lost", card))
            return setting("lost", card);
        for (int slice = WHOLE_CARD; slice < MAX_SLICES; slice++)
            if ((slice == WHOLE_CARD || has_slice(card, slice)) && !strcmp(device_uuid(uuid, handle(card, slice)), wanted)) {
                *device = handle(card, slice);
                error = SUCCESS;
            }
    }
    return error;
}

int nvmlDeviceGetName(struct device *device, char *name, unsigned size) {
    RULE(size >= 96);
    if (device->slice == WHOLE_CARD)
        strcpy(name, "NVIDIA H200");
    else
        sprintf(name, "NVIDIA H200 MIG %dg.%dgb", slice_size(device), (141 * slice_size(device) + 7) / 8);
    return bus_error(device);
}

int nvmlDeviceGetUUID(struct device *device, char *uuid, unsigned size) {
    RULE(size >= UUID_SIZE);
    device_uuid(uuid, device);
    return bus_error(device);
}

int nvmlDeviceGetMemoryInfo_v2(struct device *device, struct memory *memory) {
    RULE(memory->version == (sizeof *memory | 2 << 24));
    memory->total = device->slice == WHOLE_CARD ? 141ULL << 30 : (16ULL << 30) * slice_size(device);
    long free_mib = setting("full", device->card);
    memory->used = free_mib ? memory->total - (free_mib << 20) : 7ULL << 30;
    memory->free = memory->total - memory->used;
    return state_error(device);
}

int nvmlDeviceGetMinorNumber(struct device *device, unsigned *minor) {
    *minor = card_minor(device->card);
    return card_error(device) ?: setting("minor", device->card);
}

/* Neither a card in MIG mode nor its slices report utilization. */
int nvmlDeviceGetUtilizationRates(struct device *device, unsigned rates[2]) {
    rates[0] = 87;
    rates[1] = 40;
    return state_error(device) ?: setting("mig", device->card) ? NOT_SUPPORTED : SUCCESS;
}

int nvmlDeviceGetCudaComputeCapability(struct device *device, int *major, int *minor) {
    *major = 9;
    *minor = 0;
    return card_error(device);
}

int nvmlDeviceGetFieldValues(struct device *device, int count, struct field *fields) {
    for (struct field *field = fields; field < fields + count; field++) {
        field->error = field->id == FIELD_RECOVERY_ACTION ? state_error(device) : NOT_SUPPORTED;
        field->type = VALUE_UNSIGNED_INT;
        field->value = setting("recovery", device->card);
    }
    return card_error(device);
}

/* The status is meaningful only once the registration has completed. */
int nvmlDeviceGetGpuFabricInfo(struct device *device, struct fabric *fabric) {
    fabric->state = setting("fabric", device->card);
    fabric->clique = setting("clique", WHOLE_NODE);
    memset(fabric->cluster, fabric->clique ? 0xab : 0, sizeof fabric->cluster);
    fabric->status = fabric->state == 3 ? setting("fabric-status", device->card) : INVALID_ARGUMENT;
    return card_error(device);
}

int nvmlDeviceGetMigMode(struct device *device, unsigned *current, unsigned *pending) {
    *current = *pending = setting("mig", device->card) != 0;
    return card_error(device);
}

int nvmlDeviceGetMaxMigDeviceCount(struct device *device, unsigned *count) {
    *count = setting("mig", device->card) ? MAX_SLICES : 0;
    return card_error(device);
}

int nvmlDeviceGetMigDeviceHandleByIndex(struct device *device, unsigned index, struct device **slice) {
    RULE(index < MAX_SLICES);
    *slice = handle(device->card, index);
    return card_error(device) ?: has_slice(device->card, index) ? SUCCESS : NOT_FOUND;
}

int nvmlDeviceGetPciInfo_v3(struct device *device, struct pci *pci) {
    *pci = (struct pci){.bus = FIRST_BUS + device->card};
    sprintf(pci->bus_id, "00000000:%02X:00.0", pci->bus);
    return card_error(device);
}

int nvmlDeviceGetP2PStatus(struct device *first, struct device *second, int capability, int *status) {
    long group = setting("nvlink", first->card);
    int is_linked = capability == P2P_NVLINK && group && group == setting("nvlink", second->card);
    *status = is_linked ? SUCCESS : P2P_NOT_SUPPORTED;
    return card_error(first) ?: card_error(second);
}

int nvmlEventSetCreate(struct event_set **set) {
    RULE(initializations > 0);
    *set = calloc(1, sizeof **set);
    return SUCCESS;
}

int nvmlEventSetFree(struct event_set *set) {
    RULE(initializations > 0);
    free(set);
    return SUCCESS;
}

int nvmlDeviceRegisterEvents(struct device *device, unsigned long long types, struct event_set *set) {
    int error = card_error(device) ?: types == XID_EVENT ? setting("events", device->card) : NOT_SUPPORTED;
    if (!error)
        set->devices[device->card] = device;
    return error;
}

int nvmlEventSetWait_v2(struct event_set *set, struct event *event, unsigned timeout_ms) {
    char path[PATH_MAX];
    RULE(initializations > 0);
    for (int card = 0; card < MAX_CARDS; card++) {
        long xid = set->devices[card] ? setting("xid", card) : 0;
        if (xid) {
            unlink(setting_path(path, "xid", card));
            *event = (struct event){set->devices[card], XID_EVENT, xid, ~0u, ~0u};
            return SUCCESS;
        }
    }
    usleep(timeout_ms * 1000);
    return TIMEOUT;
}

/* Only torch calls the following functions. It fails if one of them is missing. */

int nvmlInit(void) { return nvmlInit_v2(); }

int nvmlDeviceGetHandleByPciBusId_v2(const char *bus_id, struct device **device) {
    unsigned bus;
    RULE(sscanf(bus_id, "%*x:%x", &bus) == 1);
    return nvmlDeviceGetHandleByIndex_v2(bus - FIRST_BUS, device);
}

int nvmlDeviceGetComputeRunningProcesses(struct device *device, unsigned *count, void *processes) {
    *count = 0;
    return bus_error(device);
}

int nvmlDeviceGetGpuFabricInfoV() { return NOT_SUPPORTED; }
int nvmlDeviceGetNvLinkRemoteDeviceType() { return NOT_SUPPORTED; }
int nvmlDeviceGetNvLinkRemotePciInfo_v2() { return NOT_SUPPORTED; }

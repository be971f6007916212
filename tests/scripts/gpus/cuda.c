/* Strict stand-ins for the CUDA driver and NCCL. A device buffer holds a single word that stands for all of its words, so
   that it needs no memory. An all-reduce progresses only while its stream is polled, and waits forever for a missing rank.

   Settings of the node:
     cuda-init      the error of cuInit, such as 803 for a driver that does not match its kernel module
     driver-major   as in nvml.c; it determines the result of cuDriverGetVersion
     nccl-version   the result of ncclGetVersion; the default is 23007
     nccl-init      the error of every ncclCommInitRank, such as 1 after a restart of the fabric manager; a driver
                    before 525 always causes that one, because the library is built for CUDA 12
     rdma           NCCL finds RDMA ports, and uses them if libibverbs loads
     nccl-crash     ncclGetUniqueId ends the process
     join           the error of ncclCommInitRank if other nodes take part
     network        the asynchronous error of an all-reduce with other nodes, such as 6
     needs-gid      the network fails unless NCCL_IB_GID_INDEX has this value
     wrong-network  this is added to the node's inputs if other nodes take part, so that all ranks get wrong sums
     stall          the first timed all-reduce with other nodes takes this many milliseconds
     exchange       a link to the directory in which the ranks of all nodes meet; without it, only this node's do
   Settings of a card:
     cuda           the error of creating a context, such as 214
     capability     its compute capability times 10; the default is 90
     full           another process has taken all but this many MiB
     launch         a kernel fails with this error, which persists in the context, such as 719
     wrong          the card adds this to its sums */
#include "node.h"
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <stdint.h>
#include <sys/stat.h>
#include <time.h>
#include <wchar.h>

enum { CUDA_SUCCESS = 0, CUDA_NO_DEVICE = 100, CUDA_INVALID_DEVICE = 101, CUDA_NOT_READY = 600, CUDA_UNKNOWN = 999 };
enum { CUDA_ILLEGAL_ADDRESS = 700, CAPABILITY_MAJOR = 75, CAPABILITY_MINOR = 76 };
enum { NCCL_SUCCESS = 0, NCCL_CUDA_ERROR = 1, NCCL_SYSTEM_ERROR = 2, NCCL_INVALID_USAGE = 5, NCCL_REMOTE_ERROR = 6 };
enum { NCCL_UINT32 = 3, NCCL_SUM = 0, ID_SIZE = 128, MAX_BUFFERS = 256, MAX_QUEUED = 64, POLL_MICROS = 2000 };

struct buffer {
    int card;
    size_t size;
    /* The number of leading bytes that hold `value`. The others are undefined. */
    size_t filled;
    uint32_t value;
    /* Other cards may not access the memory of a pool, even with peer access. */
    int is_from_pool;
};

struct id {
    char bytes[ID_SIZE];
};

struct comm {
    struct id id;
    int card, rank, ranks, spans_nodes, error;
    /* Whether the ranks write straight into each other's buffers. */
    int is_direct;
    /* The number of finished exchanges, and whether this rank has published its part of the next. */
    int exchanges, has_published, reductions;
};

struct reduction {
    struct comm *comm;
    struct buffer *input, *sums;
};

/* The default stream of a card. */
struct stream {
    struct reduction queue[MAX_QUEUED];
    int queued, error;
};

int nvmlInit_v2(void);
int nvmlShutdown(void);
int nvmlDeviceGetCount_v2(unsigned *count);
int nvmlDeviceGetHandleByIndex_v2(unsigned card, void **device);

static int is_initialized, visible[MAX_CARDS], visible_count;
static struct buffer buffers[MAX_BUFFERS];
static _Atomic int buffer_count, id_count;
static struct stream streams[MAX_CARDS];
static char last_error[256];
static const char version_text[] = "NCCL version 2.30.7+cuda12.4";
/* The index of the thread's card plus 1. */
static __thread long context;

static int current_card(void) {
    RULE(context);
    return context - 1;
}

/* A device pointer has the number of its buffer in the upper half, and an offset in the lower half. */
static struct buffer *buffer_at(uint64_t pointer, size_t size) {
    RULE(pointer >> 32 >= 1 && pointer >> 32 <= buffer_count);
    struct buffer *buffer = &buffers[(pointer >> 32) - 1];
    RULE(buffer->card == current_card() && (uint32_t)pointer + size <= buffer->size);
    return buffer;
}

/* A copy would block behind unfinished collectives, where the caller could not see NCCL's errors. */
static void require_idle(void *stream) { RULE(!stream && !streams[current_card()].queued); }

static char *exchange_path(char *path, struct comm *comm, int rank) {
    const char *directory = access(NODE_DIR "/exchange", F_OK) ? NODE_DIR : NODE_DIR "/exchange";
    snprintf(path, PATH_MAX, "%s/%s.%d.%d", directory, comm->id.bytes, comm->exchanges, rank);
    return path;
}

/* Each rank publishes a value and the kind of its call, as the target of a link. Returns whether all ranks have, and then
   their sum and whether the values were equal. */
static int try_exchange(struct comm *comm, size_t kind, uint32_t own, uint32_t *sum, int *are_equal) {
    char path[PATH_MAX], text[64];
    if (!comm->has_published++) {
        sprintf(text, "%zu %u", kind, own);
        RULE(symlink(text, exchange_path(path, comm, comm->rank)) == 0 /* no two ranks have the same number */);
    }
    *sum = 0;
    *are_equal = 1;
    for (int rank = 0; rank < comm->ranks; rank++) {
        size_t other_kind;
        uint32_t value;
        ssize_t length = readlink(exchange_path(path, comm, rank), text, sizeof text - 1);
        if (length < 0)
            return 0;
        text[length] = 0;
        RULE(sscanf(text, "%zu %u", &other_kind, &value) == 2 && other_kind == kind /* all ranks make the same calls */);
        *sum += value;
        *are_equal &= value == own;
    }
    comm->exchanges++;
    comm->has_published = 0;
    return 1;
}

/* Waits for all ranks, and returns whether they have passed the same value. */
static int all_agree(struct comm *comm, uint32_t own) {
    uint32_t sum;
    int are_equal;
    while (!try_exchange(comm, 0, own, &sum, &are_equal))
        usleep(POLL_MICROS);
    return are_equal;
}

/* NCCL logs to the file in NCCL_DEBUG_FILE by lines, or else to standard output, which it never flushes. */
static void log_line(const char *level, const char *text) {
    const char *wanted = getenv("NCCL_DEBUG");
    if (!wanted || (!strcmp(level, "INFO") && strcasecmp(wanted, "INFO")))
        return;
    FILE *file = getenv("NCCL_DEBUG_FILE") ? fopen(getenv("NCCL_DEBUG_FILE"), "w") : NULL;
    fprintf(file ?: stdout, "node:%d NCCL %s %s\n", getpid(), level, text);
    if (file)
        fclose(file);
}

static int nccl_error(int error, const char *reason) {
    snprintf(last_error, sizeof last_error, "%s", reason);
    log_line("WARN", reason);
    return error;
}

static int network_error(void) {
    long needed = setting("needs-gid", WHOLE_NODE);
    int is_missing = needed && atol(getenv("NCCL_IB_GID_INDEX") ?: "0") != needed;
    return is_missing ? NCCL_REMOTE_ERROR : setting("network", WHOLE_NODE);
}

static int try_reduce(struct reduction *reduction) {
    struct comm *comm = reduction->comm;
    uint32_t input = reduction->input->value, sum;
    int are_equal;
    if (comm->spans_nodes) {
        if (!comm->error && network_error())
            comm->error = nccl_error(network_error(), "NET/IB : Got completion with status=12");
        if (comm->error)
            return 0;
        if (comm->reductions == 1 && !comm->has_published)
            usleep(setting("stall", WHOLE_NODE) * 1000);
        input += setting("wrong-network", WHOLE_NODE);
    }
    if (!try_exchange(comm, reduction->input->size, input, &sum, &are_equal))
        return 0;
    /* A duration keeps the number of batches, and of files, small. */
    usleep(POLL_MICROS);
    comm->reductions++;
    reduction->sums->value = sum + setting("wrong", comm->card);
    reduction->sums->filled = reduction->sums->size;
    return 1;
}

int cuDriverGetVersion(int *version) {
    long driver = setting("driver-major", WHOLE_NODE) ?: 580;
    *version = driver >= 580 ? 13000 : driver >= 525 ? 12040 : 11040;
    return CUDA_SUCCESS;
}

int cuGetErrorName(int error, const char **name) {
    *name = error == 214   ? "CUDA_ERROR_ECC_UNCORRECTABLE"
            : error == 700 ? "CUDA_ERROR_ILLEGAL_ADDRESS"
            : error == 719 ? "CUDA_ERROR_LAUNCH_FAILED"
            : error == 802 ? "CUDA_ERROR_SYSTEM_NOT_READY"
            : error == 803 ? "CUDA_ERROR_SYSTEM_DRIVER_MISMATCH"
                           : NULL;
    return !*name;
}

/* Returns the error of opening a device file. A machine without any /dev/nvidiaN needs none, and a file without a driver
   behind it counts as open. */
static int open_error(const char *path) {
    glob_t cards;
    int has_files = glob("/dev/nvidia[0-9]*", 0, NULL, &cards) == 0;
    globfree(&cards);
    int file = has_files ? open(path, O_RDWR | O_CLOEXEC) : -1;
    int error = !has_files || file >= 0 || errno == ENXIO || errno == ENODEV ? 0 : errno;
    if (file >= 0)
        close(file);
    return error;
}

static int card_open_error(int card) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "/dev/nvidia%d", card_minor(card));
    return open_error(path);
}

/* Returns the card with this UUID or index, or -1. Indices count only the cards that can be opened. */
static int find_card(const char *name) {
    char uuid[UUID_SIZE], number[16];
    int index = 0, parent;
    for (int card = 0; card < card_count(); card++) {
        if (setting("lost", card) || card_open_error(card))
            continue;
        sprintf(number, "%d", index++);
        int is_slice = sscanf(name, "MIG-%d-", &parent) == 1 && parent == card;
        if (is_slice || !strcmp(number, name) || !strcmp(card_uuid(uuid, card), name))
            return card;
    }
    return -1;
}

/* The list of visible devices ends at the first one that CUDA does not know. */
int cuInit(unsigned flags) {
    if (setting("cuda-init", WHOLE_NODE))
        return setting("cuda-init", WHOLE_NODE);
    /* Root could create a missing file. */
    int uvm_error = open_error("/dev/nvidia-uvm");
    if (uvm_error && (uvm_error != ENOENT || geteuid() != 0))
        return CUDA_UNKNOWN;
    if (!is_initialized) {
        char *rest, *list = strdup(getenv("CUDA_VISIBLE_DEVICES") ?: "0,1,2,3,4,5,6,7,8,9,10,11,12,13,14,15");
        for (char *name = strtok_r(list, ",", &rest); name && find_card(name) >= 0; name = strtok_r(NULL, ",", &rest))
            visible[visible_count++] = find_card(name);
        is_initialized = 1;
    }
    return visible_count ? CUDA_SUCCESS : CUDA_NO_DEVICE;
}

int cuDeviceGet(int *device, int ordinal) {
    RULE(is_initialized && ordinal < MAX_CARDS);
    *device = visible[ordinal];
    return ordinal < visible_count ? CUDA_SUCCESS : CUDA_INVALID_DEVICE;
}

int cuDeviceGetAttribute(int *value, int attribute, int device) {
    long capability = setting("capability", device) ?: 90;
    *value = attribute == CAPABILITY_MAJOR ? capability / 10 : attribute == CAPABILITY_MINOR ? capability % 10 : 1;
    return CUDA_SUCCESS;
}

int cuDevicePrimaryCtxRetain(long *retained, int device) {
    *retained = device + 1;
    return setting("cuda", device);
}

int cuDevicePrimaryCtxRelease_v2(int device) { return CUDA_SUCCESS; }

int cuCtxGetCurrent(long *current) {
    *current = context;
    return CUDA_SUCCESS;
}

int cuCtxSetCurrent(long current) {
    context = current;
    return CUDA_SUCCESS;
}

int cuEventCreate(long *event, unsigned flags) {
    *event = current_card() + 1;
    return CUDA_SUCCESS;
}

int cuEventRecord(long event, void *stream) {
    RULE(event == context);
    return CUDA_SUCCESS;
}

int cuEventDestroy_v2(long event) { return CUDA_SUCCESS; }

int cuMemGetInfo_v2(size_t *free_bytes, size_t *total_bytes) {
    *total_bytes = 141ULL << 30;
    *free_bytes = setting("full", current_card()) << 20 ?: *total_bytes;
    return CUDA_SUCCESS;
}

int cuMemAllocAsync(uint64_t *pointer, size_t size, void *stream) {
    uint64_t number = ++buffer_count;
    RULE(number <= MAX_BUFFERS && size > 0 && size <= UINT32_MAX);
    buffers[number - 1] = (struct buffer){current_card(), size, .is_from_pool = 1};
    *pointer = number << 32;
    return CUDA_SUCCESS;
}

int cuMemFreeAsync(uint64_t pointer, void *stream) {
    buffer_at(pointer, 0)->size = 0;
    return CUDA_SUCCESS;
}

int cuMemsetD8Async(uint64_t pointer, unsigned char byte, size_t size, void *stream) {
    struct buffer *buffer = buffer_at(pointer, size);
    RULE(size == buffer->size);
    buffer->value = byte * 0x01010101u;
    buffer->filled = size;
    return CUDA_SUCCESS;
}

int cuMemcpyHtoDAsync_v2(uint64_t pointer, const uint32_t *words, size_t size, void *stream) {
    struct buffer *buffer = buffer_at(pointer, size);
    uint32_t offset = pointer;
    require_idle(stream);
    RULE(words[0] == words[size / 4 - 1] && (offset == 0 || (offset == buffer->filled && words[0] == buffer->value)));
    buffer->value = words[0];
    buffer->filled = offset + size;
    return CUDA_SUCCESS;
}

int cuMemcpyDtoHAsync_v2(uint32_t *words, uint64_t pointer, size_t size, void *stream) {
    struct buffer *buffer = buffer_at(pointer, size);
    require_idle(stream);
    RULE((uint32_t)pointer + size <= buffer->filled);
    wmemset((wchar_t *)words, buffer->value, size / 4);
    return CUDA_SUCCESS;
}

int cuStreamQuery(void *handle) {
    struct stream *stream = &streams[current_card()];
    RULE(!handle);
    while (stream->queued && try_reduce(stream->queue))
        memmove(stream->queue, stream->queue + 1, --stream->queued * sizeof *stream->queue);
    if (stream->queued)
        usleep(POLL_MICROS);
    return stream->error ?: stream->queued ? CUDA_NOT_READY : CUDA_SUCCESS;
}

int cuStreamSynchronize(void *stream) {
    int status;
    while ((status = cuStreamQuery(stream)) == CUDA_NOT_READY)
        continue;
    return status;
}

int ncclGetVersion(int *version) {
    *version = setting("nccl-version", WHOLE_NODE) ?: 23007;
    return NCCL_SUCCESS;
}

const char *ncclGetLastError(struct comm *comm) { return last_error; }

int ncclGetUniqueId(struct id *id) {
    struct timespec now;
    if (setting("nccl-crash", WHOLE_NODE))
        _exit(1);
    clock_gettime(CLOCK_MONOTONIC, &now);
    *id = (struct id){0};
    sprintf(id->bytes, "%d-%ld-%d", getpid(), now.tv_nsec, id_count++);
    return NCCL_SUCCESS;
}

/* NCCL gets a handle of every card that NVML counts, whether it uses the card or not. */
static int nvml_error(void) {
    unsigned count = 0;
    void *device;
    int error = nvmlInit_v2();
    if (error)
        return error;
    error = nvmlDeviceGetCount_v2(&count);
    for (unsigned card = 0; card < count && !error; card++)
        error = nvmlDeviceGetHandleByIndex_v2(card, &device);
    nvmlShutdown();
    return error;
}

/* Without libibverbs, NCCL falls back to sockets, and says so only among its details. */
static int has_verbs(void) {
    return setting("rdma", WHOLE_NODE) && (dlopen("libibverbs.so", RTLD_NOW) || dlopen("libibverbs.so.1", RTLD_NOW));
}

int ncclCommInitRank(struct comm **created, int ranks, struct id id, int rank) {
    int version, driver;
    RULE(0 <= rank && rank < ranks);
    struct comm *comm = *created = malloc(sizeof *comm);
    *comm = (struct comm){id, current_card(), rank, ranks};
    log_line("INFO", version_text);
    cuDriverGetVersion(&driver);
    if (driver < 12000)
        return nccl_error(NCCL_CUDA_ERROR, "CUDA driver version is insufficient for CUDA runtime version");
    if (setting("capability", comm->card) >= 100)
        return nccl_error(NCCL_CUDA_ERROR, "Cuda failure 'no kernel image is available for execution on the device'");
    log_line("INFO", has_verbs() ? "Using network IB" : "Using network Socket");
    if (setting("nccl-init", WHOLE_NODE))
        return nccl_error(setting("nccl-init", WHOLE_NODE), "Cuda failure 1 'invalid argument'");
    if (nvml_error())
        return nccl_error(NCCL_SYSTEM_ERROR, "nvmlDeviceGetHandleByIndex() failed");
    char claim[PATH_MAX];
    snprintf(claim, sizeof claim, "%s/%s.card%d", NODE_DIR, id.bytes, comm->card);
    RULE(symlink("claimed", claim) == 0 /* a card has one rank in a communicator */);
    RULE(all_agree(comm, ranks));
    comm->spans_nodes = !all_agree(comm, getpid());
    ncclGetVersion(&version);
    if (!all_agree(comm, version))
        return nccl_error(NCCL_INVALID_USAGE, "Mismatched NCCL version detected");
    comm->is_direct = version < 22400 && ranks > 1 && !comm->spans_nodes && !atol(getenv("NCCL_P2P_DIRECT_DISABLE") ?: "0");
    if (comm->spans_nodes && setting("join", WHOLE_NODE))
        return nccl_error(setting("join", WHOLE_NODE), "Error: network IB not found");
    /* Enough lines to overflow the buffer of standard output in the middle of one. */
    for (int line = 0; line < 120; line++)
        log_line("INFO", "Channel 00/0 : connected");
    return NCCL_SUCCESS;
}

int ncclCommGetAsyncError(struct comm *comm, int *error) {
    *error = comm->error;
    return NCCL_SUCCESS;
}

int ncclCommAbort(struct comm *comm) {
    comm->card = WHOLE_NODE;
    return NCCL_SUCCESS;
}

int ncclAllReduce(uint64_t from, uint64_t to, size_t count, int type, int operation, struct comm *comm, void *handle) {
    struct stream *stream = &streams[current_card()];
    struct buffer *input = buffer_at(from, count * 4), *sums = buffer_at(to, count * 4);
    RULE(type == NCCL_UINT32 && operation == NCCL_SUM && comm->card == current_card() && !handle);
    RULE(input->filled == count * 4 && input->size == count * 4 && sums->size == count * 4 && stream->queued < MAX_QUEUED);
    if ((stream->error = setting("launch", comm->card)))
        return nccl_error(NCCL_CUDA_ERROR, "Cuda failure 'unspecified launch failure'");
    if (comm->is_direct && sums->is_from_pool) {
        stream->error = CUDA_ILLEGAL_ADDRESS;
        return NCCL_SUCCESS;
    }
    stream->queue[stream->queued++] = (struct reduction){comm, input, sums};
    return NCCL_SUCCESS;
}

// Stands in for libcuda.so.1. Its GPUs are the machine's nodes /dev/nvidiaN that the process sees and CUDA_VISIBLE_DEVICES lists.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { MAX_GPUS = 8, NO_DEVICE = 100, UNKNOWN = 999 };

static int minors[MAX_GPUS], count;

int cuInit(unsigned flags) {
    if (access("/dev/nvidia-uvm", R_OK | W_OK)) return UNKNOWN;

    const char *visible = getenv("CUDA_VISIBLE_DEVICES");
    int ordinal = 0;
    count = 0;
    for (int minor = 0; minor < MAX_GPUS; minor++) {
        char node[32];
        snprintf(node, sizeof node, "/dev/nvidia%d", minor);
        if (access(node, R_OK | W_OK)) continue;

        if (!visible || strchr(visible, '0' + ordinal)) minors[count++] = minor;
        ordinal++;
    }
    return count ? 0 : NO_DEVICE;
}

int cuDeviceGetCount(int *out) {
    *out = count;
    return 0;
}

int cuDeviceGet(int *device, int ordinal) {
    *device = minors[ordinal];
    return 0;
}

int cuDeviceGetUuid(char uuid[16], int device) {
    memset(uuid, device, 16);
    return 0;
}

// A stand-in for libnvidia-ml.so.1, on which NVIDIA's nvidia-smi answers `--query-gpu`.
//
// The file named by CARDS has a line for each card, in the order of their indexes: its bus, its utilization in percent, its used
// memory in MiB, and the NVML error that a measurement gets, or 0.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

struct card { unsigned bus, percent, mib; int error; };
struct pci { char legacy_id[16]; unsigned domain, bus, device, device_id, subsystem_id; char id[32]; };
struct memory { unsigned version; unsigned long long total, reserved, free, used; };

static struct card cards[16];
static unsigned count;

int nvmlInitWithFlags(void) {
    FILE *file = fopen(getenv("CARDS"), "r");
    struct card card;
    for (count = 0; fscanf(file, "%x %u %u %d", &card.bus, &card.percent, &card.mib, &card.error) == 4; count++) cards[count] = card;
    return fclose(file);
}
int nvmlInit_v2(void) { return nvmlInitWithFlags(); }
int nvmlShutdown(void) { return 0; }
const char *nvmlErrorString(int error) { return "an error of the stub"; }

int nvmlDeviceGetCount_v2(unsigned *out) { *out = count; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, struct card **out) { *out = &cards[index]; return 0; }
int nvmlDeviceGetIndex(struct card *card, unsigned *out) { *out = card - cards; return 0; }
int nvmlDeviceGetName(struct card *card, char *out) { strcpy(out, "NVIDIA L4"); return 0; }
int nvmlDeviceGetUUID(struct card *card, char *out) { sprintf(out, "GPU-%02X", card->bus); return 0; }

int nvmlDeviceGetPciInfo_v3(struct card *card, struct pci *out) {
    *out = (struct pci){.bus = card->bus};
    sprintf(out->id, "00000000:%02X:00.0", card->bus);
    return 0;
}
int nvmlDeviceGetUtilizationRates(struct card *card, unsigned out[2]) { out[0] = out[1] = card->percent; return card->error; }
int nvmlDeviceGetMemoryInfo_v2(struct card *card, struct memory *out) {
    out->used = (unsigned long long)card->mib << 20;
    return card->error;
}

// nvidia-smi gets its handles through an undocumented table.
static int unsupported(void) { return 3; }
int nvmlInternalGetExportTable(void ***out) {
    static void *table[512];
    for (int slot = 1; slot < 512; slot++) table[slot] = unsupported;
    table[0] = (void *)sizeof table;
    table[81] = nvmlDeviceGetHandleByIndex_v2;
    *out = table;
    return 0;
}

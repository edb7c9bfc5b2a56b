/* Sums the ranks, and the steps that each rank finds in its checkpoint. With an argument, the first attempt saves a
 * checkpoint and then communicates until it is stopped. */
#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
    int rank, size, step = 0, own[3], sums[3];
    MPI_Init(&argc, &argv);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    FILE *file = fopen("ckpt/step", "r");
    if (file && fscanf(file, "%d", &step) != 1) return 1;

    /* The last letter of a host's name is its number. */
    char host[64] = "";
    gethostname(host, sizeof host - 1);
    own[0] = rank, own[1] = host[strlen(host) - 1] - '0', own[2] = step;
    MPI_Allreduce(own, sums, 3, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
    if (rank == 0) printf("size %d ranks %d hosts %d steps %d\n", size, sums[0], sums[1], sums[2]);
    fflush(stdout);

    if (argc > 1 && step == 0) {
        if (rank == 0 && system("echo 100 > step && mv step ckpt/")) return 1;
        for (;;) {
            MPI_Allreduce(own, sums, 3, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
            usleep(200000);
        }
    }
    return MPI_Finalize();
}

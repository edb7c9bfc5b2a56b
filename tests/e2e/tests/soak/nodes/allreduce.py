"""Sums the ranks and the numbers of their hosts."""

import socket

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
sums = torch.tensor([dist.get_rank(), int(socket.gethostname()[-1])])
dist.all_reduce(sums)
if dist.get_rank() == 0:
    print(f"size {dist.get_world_size()} ranks {int(sums[0])} hosts {int(sums[1])}")
dist.destroy_process_group()

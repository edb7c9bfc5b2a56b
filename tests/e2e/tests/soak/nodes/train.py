"""Trains with Lightning on two nodes. Under Slurm, its first attempt never ends by itself."""

import os
import sys
import time

import pytorch_lightning as lightning
import torch

ENDLESS = "SLURM_JOB_ID" in os.environ and "SLURM_RESTART_COUNT" not in os.environ


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)

    def on_train_start(self):
        self.first_step = self.global_step

    def training_step(self, batch):
        # Lightning hangs if the signal reaches its ranks on different sides of an exchange of gradients.
        time.sleep(2)
        self.trainer.should_stop = not ENDLESS and self.global_step > self.first_step
        return self.layer(batch).square().mean()

    def on_train_end(self):
        ranks = self.all_gather(self.global_rank).tolist()
        weights = self.all_gather(self.layer.weight).unique()
        self.print(f"ranks {ranks} agree {len(weights) == 1} resumed {self.first_step > 0}")


trainer = lightning.Trainer(
    accelerator="cpu",
    strategy="ddp",
    num_nodes=2,
    devices=int(sys.argv[1]),
    max_epochs=-1,
    logger=False,
    enable_checkpointing=False,
    enable_model_summary=False,
    enable_progress_bar=False,
)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.rand(10_000, 1)))

"""Lightning in one process: each checkpoint becomes a version, and any machine can resume.

python train_lightning.py --name train/lightning --epochs 10
"""

import argparse
import tempfile

import lightning
import torch
from lightning.pytorch.plugins.io import CheckpointIO

import cairnstore


class CairnCheckpointIO(CheckpointIO):
    """Saves Lightning's checkpoints under a name. Lightning's paths are ignored."""

    def __init__(self, name):
        super().__init__()
        self.name = name
        self.epoch = None
        self.head = 0

    def resume(self):
        """Takes the name from any earlier job. Returns a value for `ckpt_path`, or None without a checkpoint."""
        try:
            claimed = cairnstore.claim(self.name)
        except cairnstore.Error as error:
            if error.code == "not_found":
                return None
            raise
        self.epoch, self.head = claimed.epoch, claimed.head
        return self.name

    def save_checkpoint(self, checkpoint, path, storage_options=None):
        # The epoch fences an earlier job. The version decides between two jobs that both start a new name.
        fence = {"epoch": self.epoch, "if_version": self.head}
        with cairnstore.create(self.name, labels={"step": checkpoint["global_step"]}, **fence) as file:
            torch.save(checkpoint, file)
        self.head += 1

    def load_checkpoint(self, path, map_location="cpu", weights_only=None):
        with cairnstore.open(self.name) as file:
            return torch.load(file, map_location=map_location, weights_only=weights_only)

    def remove_checkpoint(self, path):
        """Does nothing: Cairn's retention removes old versions."""


class Regression(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(16, 1)

    def training_step(self, inputs):
        loss = torch.nn.functional.mse_loss(self.layer(inputs), inputs.sum(1, keepdim=True))
        print(f"step {self.global_step + 1} loss {loss.item():.6f}", flush=True)
        return loss

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters())


parser = argparse.ArgumentParser()
parser.add_argument("--name", default="train/lightning")
parser.add_argument("--epochs", type=int, default=10)
arguments = parser.parse_args()

torch.manual_seed(0)
batches = torch.utils.data.DataLoader(torch.randn(64, 16), batch_size=32)
cairn = CairnCheckpointIO(arguments.name)

with tempfile.TemporaryDirectory() as scratch:
    trainer = lightning.Trainer(
        max_epochs=arguments.epochs,
        devices=1,
        plugins=[cairn],
        default_root_dir=scratch,
        logger=False,
        enable_progress_bar=False,
    )
    trainer.fit(Regression(), batches, ckpt_path=cairn.resume())

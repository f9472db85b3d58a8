"""A training script that knows nothing of Cairn. The agent restores its state file, and saves each new one.

cairn run train/plain --state state.pt --standby -- python train.py --steps 1000
"""

import argparse
import os
import signal
import threading
from pathlib import Path

import torch

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=1000)
parser.add_argument("--every", type=int, default=100, help="steps between two checkpoints")
arguments = parser.parse_args()
path = Path(os.environ.get("CAIRN_STATE", "state.pt"))

torch.manual_seed(0)
model = torch.nn.Linear(16, 1)
optimizer = torch.optim.Adam(model.parameters())
step = 0
if path.exists():
    state = torch.load(path)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    step = state["step"]


def save():
    # The rename keeps the agent from reading a file that is half written.
    draft = path.with_suffix(".draft")
    torch.save({"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}, draft)
    draft.replace(path)


stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
while step < arguments.steps and not stopping.is_set():
    step += 1
    inputs = torch.randn(32, 16, generator=torch.Generator().manual_seed(step))
    loss = torch.nn.functional.mse_loss(model(inputs), inputs.sum(1, keepdim=True))
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    print(f"step {step} loss {loss.item():.6f}", flush=True)
    if step % arguments.every == 0:
        save()
save()

"""Learns whether a point is inside the unit circle. predictor.py serves its checkpoint."""

import torch
from predictor import network

import muster

STEPS = 500

torch.manual_seed(0)
model = network()
optimizer = torch.optim.Adam(model.parameters(), lr=0.02)
muster.init("checkpoints")

for step in range(1, STEPS + 1):
    points = torch.randn(256, 2)
    loss = torch.nn.functional.cross_entropy(model(points), (points.norm(dim=1) > 1).long())
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    muster.step(step, loss=loss.item())

with muster.checkpoint(STEPS) as checkpoint:
    torch.save(model.state_dict(), checkpoint.path("model.pt"))
print(f"loss {loss.item():.3f}")

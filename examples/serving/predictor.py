"""Serves the `state_dict` in the latest checkpoint of train_points.py.

muster run --name points -- python train_points.py
muster serve predictor.py points
"""

import torch

SIDES = ["inside", "outside"]
# `muster serve` prints a request with these instances.
EXAMPLE = [{"x": 0.1, "y": 0.2}, {"x": 2.0, "y": -1.5}]


def network():
    return torch.nn.Sequential(torch.nn.Linear(2, 32), torch.nn.ReLU(), torch.nn.Linear(32, 2))


def load(path):
    model = network()
    model.load_state_dict(torch.load(path / "model.pt", map_location="cpu"))
    return model.eval()


@torch.inference_mode()
def predict(model, instances):
    if not all(isinstance(point, dict) and {"x", "y"} <= point.keys() for point in instances):
        raise ValueError('each instance needs "x" and "y"')
    points = torch.tensor([[point["x"], point["y"]] for point in instances], dtype=torch.float32)
    probabilities, sides = model(points).softmax(dim=1).max(dim=1)
    return [{"side": SIDES[side], "probability": p} for side, p in zip(sides, probabilities)]

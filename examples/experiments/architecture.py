"""The trial of `darts` and `enas`: a tiny network that tells rows from columns in pictures."""

import argparse
import json
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import cross_entropy

CHANNELS = 8


def pictures(count: int) -> tuple[Tensor, Tensor]:
    """Returns pictures with one bright line, and whether that is a column."""
    images, labels = 0.2 * torch.randn(count, 1, 8, 8), torch.arange(count) % 2
    images[torch.arange(count), 0, torch.randint(1, 7, (count,))] += 1
    return torch.where(labels.view(-1, 1, 1, 1) == 1, images.mT, images), labels


def operation(kind: str, size: int) -> nn.Module:
    if kind == "convolution":
        return nn.Sequential(nn.Conv2d(CHANNELS, CHANNELS, size, padding="same"), nn.ReLU())
    return nn.AvgPool2d(size, stride=1, padding=size // 2)


def named_operation(name: str) -> nn.Module:
    """Builds an operation from a name of `darts`, such as convolution_3x3."""
    kind, _, size = name.rpartition("_")
    return nn.Identity() if name == "skip_connection" else operation(kind, int(size.split("x")[0]))


def classifier(body: nn.Module) -> nn.Module:
    head = [nn.AdaptiveMaxPool2d(1), nn.Flatten(), nn.Linear(CHANNELS, 2)]
    return nn.Sequential(nn.Conv2d(1, CHANNELS, 1), body, *head)


def learn(model: nn.Module, optimizer: torch.optim.Optimizer) -> None:
    images, labels = pictures(64)
    optimizer.zero_grad()
    torch.autograd.backward(cross_entropy(model(images), labels))
    optimizer.step()


class Mixture(nn.Module):
    """All candidate operations of a layer, weighted by how useful they have been."""

    def __init__(self, names: list[str]) -> None:
        super().__init__()
        self.operations = nn.ModuleList(named_operation(name) for name in names)
        self.alpha = nn.Parameter(torch.zeros(len(names)))

    def forward(self, inputs: Tensor) -> Tensor:
        outputs = torch.stack([candidate(inputs) for candidate in self.operations], dim=-1)
        return outputs @ self.alpha.softmax(0)


class Layers(nn.Module):
    """The layers that `enas` chose: an operation, then a flag for each earlier output to add."""

    def __init__(self, layers: list[list[int]], embedding: dict[str, Any]) -> None:
        super().__init__()
        chosen = [embedding[str(layer[0])] for layer in layers]
        self.operations = nn.ModuleList(
            operation(one["opt_type"], int(one["opt_params"]["filter_size"])) for one in chosen
        )
        self.skips = [layer[1:] for layer in layers]

    def forward(self, inputs: Tensor) -> Tensor:
        outputs = [inputs]
        for layer, skips in zip(self.operations, self.skips, strict=True):
            skipped = [outputs[index] for index, is_added in enumerate(skips) if is_added]
            outputs.append(layer(sum(skipped, outputs[-1])))
        return outputs[-1]


def darts(settings: dict[str, Any], names: list[str], layers: int) -> None:
    mixtures = [Mixture(names) for _ in range(layers)]
    model = classifier(nn.Sequential(*mixtures))
    weights = [value for name, value in model.named_parameters() if not name.endswith("alpha")]
    of_weights = torch.optim.Adam(weights, float(settings["w_lr"]))
    of_alphas = torch.optim.Adam([one.alpha for one in mixtures], float(settings["alpha_lr"]))
    for _ in range(3 * int(settings["num_epochs"])):
        learn(model, of_weights)
        learn(model, of_alphas)
    print(f"Best-Genotype=Genotype({[names[int(one.alpha.argmax())] for one in mixtures]})")


def enas(layers: list[list[int]], config: dict[str, Any]) -> None:
    model = classifier(Layers(layers, config["embedding"]))
    optimizer = torch.optim.Adam(model.parameters(), 0.02)
    for _ in range(60):
        learn(model, optimizer)
    images, labels = pictures(500)
    print(f"accuracy={(model(images).argmax(1) == labels).float().mean():.3f}")


def main() -> None:
    parser = argparse.ArgumentParser()
    for option in ["algorithm-settings", "search-space", "num-layers", "architecture", "nn_config"]:
        # Katib writes JSON with single quotes.
        parser.add_argument(f"--{option}", type=lambda text: json.loads(text.replace("'", '"')))
    options = parser.parse_args()
    torch.manual_seed(0)
    # Several trials share the machine, and the network is too small to gain from threads.
    torch.set_num_threads(1)
    if options.architecture:
        enas(options.architecture, options.nn_config)
    else:
        darts(options.algorithm_settings, options.search_space, options.num_layers)


if __name__ == "__main__":
    main()

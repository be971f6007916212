"""A `kserve.Model` in a script that starts the server of the SDK."""

import argparse
import json
from pathlib import Path

import kserve
from kserve.errors import InvalidInput


class Scale(kserve.Model):
    def __init__(self, name, model_dir):
        super().__init__(name)
        self.model_dir = Path(model_dir)

    def load(self):
        self.factor = json.loads((self.model_dir / "factor.json").read_text())
        self.ready = True

    async def preprocess(self, payload, headers=None):
        if isinstance(payload, dict) and "instances" not in payload:
            raise InvalidInput("no instances")
        return payload

    def predict(self, payload, headers=None):
        if isinstance(payload, dict):
            return {"predictions": [self.factor / number for number in payload["instances"]]}
        scaled = payload.inputs[0].as_numpy() * self.factor
        output = kserve.InferOutput("scaled", list(scaled.shape), "FP32", data=scaled)
        return kserve.InferResponse(payload.id, self.name, [output])

    async def explain(self, payload, headers=None):
        return {"factor": self.factor}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(parents=[kserve.model_server.parser])
    parser.add_argument("--model_dir", required=True)
    arguments = parser.parse_args()
    model = Scale(arguments.model_name, arguments.model_dir)
    model.load()
    kserve.ModelServer().start([model])

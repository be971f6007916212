"""model_clients.py HOST:PORT NAME...: calls models of make_models.py with real clients.

With --chat before the names, they are language models, and OPENAI_API_KEY holds a token.
"""

import json
import random
import sys
from http.client import HTTPConnection

ADDRESS = sys.argv[1]
ROWS = [[0, 0, 0, 0], [9, 9, 9, 9]]
ODD_VALUES = [None, True, -1, 0, 10**30, 1e300, "", "x", [], [[]], {}, {"b64": 1}, [1, [2]], [{}]]


def post(path, body, headers=None):
    connection = HTTPConnection(ADDRESS, timeout=120)
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    connection.request("POST", path, data, headers or {})
    response = connection.getresponse()
    answer = response.read()
    connection.close()
    assert b"Traceback" not in answer, answer
    return response.status, answer


def check(predictions):
    import numpy as np

    small, large = np.ravel(predictions)
    assert small < 0.5 < large, predictions


def triton(name):
    import numpy as np
    import tritonclient.grpc
    import tritonclient.http
    from tritonclient.utils import InferenceServerException

    for module in (tritonclient.http, tritonclient.grpc):
        client = module.InferenceServerClient(ADDRESS)
        assert client.is_model_ready(name)
        assert "inputs" in str(client.get_model_metadata(name))

        def infer(rows, module=module, client=client, **options):
            tensor = module.InferInput("x", list(np.shape(rows)), "FP32")
            tensor.set_data_from_numpy(np.array(rows, dtype=np.float32))
            result = client.infer(name, [tensor], **options)
            reply = result.get_response()
            first = reply["outputs"][0]["name"] if type(reply) is dict else reply.outputs[0].name
            return result.as_numpy(first)

        check(infer(ROWS))
        # More than the windows of HTTP/2, in both directions.
        check(infer(ROWS * 20_000)[-2:])
        is_http = module is tritonclient.http
        option = "request_compression_algorithm" if is_http else "compression_algorithm"
        # The gateway cannot find the model's name in a compressed message.
        options = {option: "gzip", "headers": {"muster-service": f"default/{name}"}}
        check(infer(ROWS * 100, **options)[-2:])
        try:
            infer([[1, 2, 3]])
            raise AssertionError("a short row was accepted")
        except InferenceServerException as error:
            assert error.status() in ("400", "StatusCode.INVALID_ARGUMENT"), error


def mutate(value, chance):
    """Replaces one part of a JSON value."""
    if not isinstance(value, (dict, list)) or not value or chance.random() < 0.3:
        return chance.choice(ODD_VALUES)
    copy = value.copy()
    key = chance.choice(list(copy) if isinstance(copy, dict) else range(len(copy)))
    copy[key] = mutate(copy[key], chance)
    return copy


def http(name):
    v1, v2 = f"/v1/models/{name}:predict", f"/v2/models/{name}/infer"
    tensor = {"name": "x", "shape": [2, 4], "datatype": "FP64", "data": ROWS}
    check(json.loads(post(v1, {"instances": ROWS})[1])["predictions"])
    check(json.loads(post(v2, {"inputs": [tensor]})[1])["outputs"][0]["data"])
    for path, body, expected in [
        (v1, b"{", 400),
        (v1, b"[" * 100_000, 400),
        (v1, {"rows": ROWS}, 400),
        (v1, {"instances": [[1, 2, 3]]}, 400),
        (v1, {"instances": [[1, 2, 3, 4], [1]]}, 400),
        (v1, {"instances": [["a", "b", "c", "d"]]}, 400),
        (v2, {"inputs": [{**tensor, "shape": [10**12, 4]}]}, 400),
        (v2, {"inputs": [tensor], "outputs": [{"name": "none"}]}, 400),
        (v1, b" " * (65 << 20), 413),
    ]:
        status, answer = post(path, body)
        assert status == expected, (path, str(body)[:100], status, answer)
    chance = random.Random(1)
    for path, body in [(v1, {"instances": ROWS}), (v2, {"inputs": [tensor]})] * 100:
        changed = mutate(body, chance)
        status, answer = post(path, changed)
        assert status in (200, 400), (changed, status, answer)


def chat(name):
    import openai

    client = openai.OpenAI(base_url=f"http://{ADDRESS}/serving/default/{name}/openai/v1")
    assert [model.id for model in client.models.list()] == [name]
    messages = [{"role": "user", "content": "What is the capital of France?"}]
    stream = client.chat.completions.create(
        model=name, messages=messages, max_tokens=12, temperature=0, stream=True
    )
    chunks = [chunk for chunk in stream if chunk.choices and chunk.choices[0].delta.content]
    text = "".join(chunk.choices[0].delta.content for chunk in chunks)
    assert len(chunks) > 2 and "Paris" in text and chunks[0].model == name, chunks
    for body in (b"{", {}, {"messages": [1]}, {"messages": messages, "max_tokens": "x"}):
        status, answer = post(f"/serving/default/{name}/openai/v1/chat/completions", body)
        assert status == 400, (body, status, answer)


if __name__ == "__main__":
    is_chat = sys.argv[2] == "--chat"
    for model in sys.argv[2 + is_chat :]:
        for call in [chat] if is_chat else [http, triton]:
            call(model)
        print(f"{model} answers")

"""Compares the answers of served models with those of their libraries. Run it in an empty folder.

    transformers_models.py [--muster PROGRAM] [CASE...]

Without --muster, the server runs in this process, and `muster_serving` must be on the path.
"""

import argparse
import ast
import base64
import contextlib
import io
import json
import os
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import numpy as np
import peft
import sentence_transformers
import soundfile
import timm
import torch
import transformers
from huggingface_hub import snapshot_download
from PIL import Image
from sentence_transformers import CrossEncoder, SentenceTransformer
from sentence_transformers.sentence_transformer import modules

SMALL = "sentence-transformers/all-MiniLM-L6-v2"
RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
DECODER = "distilbert/distilgpt2"
TEXTS = ["The parcel arrived on time.", "Nobody answered my three letters, and the lid was broken."]
LONG_TEXT = TEXTS[0] * 45 + TEXTS[1] * 20
PREDICT = "/v1/models/m:predict"


class LoadError(Exception):
    pass


class Service:
    def __init__(self, post):
        self.post = post

    def ok(self, path, body):
        status, answer = self.post(path, body and json.dumps(body).encode())
        assert status == 200, (status, answer)
        return json.loads(answer) if answer.startswith(b"{") else answer.decode()

    def predict(self, instances, **parameters):
        return self.ok(PREDICT, {"instances": instances, "parameters": parameters})["predictions"]

    def infer(self, data, shape):
        tensor = {"name": "x", "datatype": "BYTES", "shape": shape, "data": data}
        output = self.ok("/v2/models/m/infer", {"inputs": [tensor]})["outputs"][0]
        return np.reshape(output["data"], output["shape"])

    def refuses(self, path, body, part):
        status, answer = self.post(path, json.dumps(body).encode())
        assert status in (400, 404) and part in answer.decode(), (status, answer)


@contextlib.contextmanager
def in_cluster(model, arguments):
    address = model if os.path.exists(model) else f"hf://{model}"
    command = [MUSTER, "serve", address, "--name", "m", "-o", "json", "--", *arguments]
    done = subprocess.run(command, capture_output=True, text=True)

    def post(path, body):
        try:
            with urllib.request.urlopen(json.loads(done.stdout)["url"] + path, body) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()

    try:
        if done.returncode:
            raise LoadError(done.stderr)
        yield Service(post)
    finally:
        subprocess.run([MUSTER, "delete", "isvc", "m"], capture_output=True, check=True)


@contextlib.contextmanager
def in_process(model, arguments):
    from muster_serving import transformers_model
    from muster_serving.api import Api, Request
    from muster_serving.transformers_folder import WeightsError

    folder = download(model)
    adapter = folder / "adapter_config.json"
    base = None
    if adapter.exists():
        base = download(json.loads(adapter.read_text())["base_model_name_or_path"])

    parser = argparse.ArgumentParser()
    parser.add_argument("--results", default="library")
    parser.set_defaults(model_name="m", model_dir=folder, base_model_dir=base, rest=[])
    transformers_model.add_arguments(parser)
    try:
        api = Api("m", transformers_model.load(parser.parse_args(arguments)), 1 << 26)
    except (ValueError, WeightsError) as error:
        raise LoadError(str(error)) from error

    def post(path, body):
        return api.handle(Request(b"POST" if body else b"GET", path, {}, body or b""))[:2]

    service = Service(post)
    service.predict(api.model.example())
    yield service


def download(model):
    if os.path.exists(model):
        return Path(model).absolute()
    patterns = ["*.json", "*.txt", "*.model", "model.safetensors"]
    return Path(snapshot_download(model, allow_patterns=patterns))


def served(model, *arguments):
    return (in_cluster if MUSTER else in_process)(model, arguments)


def assert_refused(part, model, *arguments):
    try:
        with served(model, *arguments):
            raise AssertionError(f"{model} has loaded")
    except LoadError as error:
        assert part in str(error), error


def assert_close(answer, expected):
    np.testing.assert_allclose(answer, np.asarray(expected), atol=1e-4, strict=False)
    assert np.shape(answer) == np.shape(expected)


def logits_of(model, tokenizer, *texts):
    return model.eval()(**tokenizer(*texts, return_tensors="pt")).logits[0]


def embeddings():
    texts = [*TEXTS, LONG_TEXT, ""]
    expected = SentenceTransformer(SMALL).encode(texts)
    with served(SMALL) as service:
        assert_close(service.predict(texts), expected)
        assert_close(service.infer(texts, [4, 1]), expected)

        answer = service.ok("/openai/v1/embeddings", {"model": "m", "input": texts})
        assert_close([item["embedding"] for item in answer["data"]], expected)
        body = {"input": texts[0], "encoding_format": "base64", "dimensions": 8}
        answer = service.ok("/v1/embeddings", body)
        vector = np.frombuffer(base64.b64decode(answer["data"][0]["embedding"]), "<f4")
        assert_close(vector, expected[0, :8])
        assert answer["usage"]["prompt_tokens"] == 8, answer
        body = {"input": texts[0], "dimensions": 8, "normalize_embeddings": True}
        vector = service.ok("/v1/embeddings", body)["data"][0]["embedding"]
        assert_close(vector, expected[0, :8] / np.linalg.norm(expected[0, :8]))

        service.refuses("/v1/embeddings", {"input": [[1, 2]]}, "tokens are not accepted")
        service.refuses("/v1/embeddings", {"model": "x", "input": "a"}, "this service has m")
        service.refuses(PREDICT, {"instances": ["a", None]}, "must be text")


def modules_and_prompts():
    parts = [modules.Transformer(SMALL), modules.Pooling(384, "cls"), modules.Dense(384, 16)]
    prompts = {"query": "query: ", "document": "passage: "}
    model = SentenceTransformer(modules=parts, prompts=prompts, default_prompt_name="document")
    model.save("cls", create_model_card=False)
    with served("cls") as service:
        assert_close(service.predict(TEXTS), model.encode(TEXTS))
        assert_close(service.predict(TEXTS, prompt_name="query"), model.encode_query(TEXTS))
        assert_close(service.predict(TEXTS, input_type="query"), model.encode_query(TEXTS))
        body = {"instances": TEXTS, "parameters": {"prompt_name": "title"}}
        service.refuses(PREDICT, body, "title")

    parts = [modules.Transformer(SMALL), modules.Pooling(384, "mean"), modules.Normalize()]
    with served("cls", "--results=kserve", "--task=text_embedding") as service:
        texts = [*TEXTS, LONG_TEXT]
        assert_close(service.predict(texts), mean_embedder(parts).encode(texts))


def mean_embedder(parts):
    model = SentenceTransformer(modules=parts)
    model.max_seq_length = 512
    return model


def other_sentence_models():
    tokenizer = transformers.AutoTokenizer.from_pretrained(SMALL)
    static = SentenceTransformer(modules=[modules.StaticEmbedding(tokenizer, embedding_dim=8)])
    decoder = SentenceTransformer(
        modules=[modules.Transformer(DECODER), modules.Pooling(768, "lasttoken")]
    )
    decoder.tokenizer.pad_token = decoder.tokenizer.eos_token
    decoder.tokenizer.padding_side = "left"
    sparse = sentence_transformers.SparseEncoder("distilbert/distilbert-base-uncased")

    for name, model in [("static", static), ("decoder", decoder), ("sparse", sparse)]:
        model.save(name, create_model_card=False)
        alone = [model.encode(text, convert_to_tensor=True).to_dense() for text in TEXTS]
        with served(name) as service:
            assert_close(service.predict(TEXTS), torch.stack(alone))


def reranker():
    query = "Was the delivery punctual?"
    documents = [TEXTS[1], TEXTS[0], LONG_TEXT]
    pairs = [[query, text] for text in documents]
    model = CrossEncoder(RERANKER)
    expected = model.predict(pairs)
    with served(RERANKER) as service:
        assert_close(service.predict(pairs), expected)
        assert_close(service.infer(pairs, [3, 2]), expected)
        named = [{"text_pair": text, "text": query} for text in documents]
        assert_close(service.predict(named), expected)
        logit = logits_of(model.transformers_model, model.tokenizer, query)
        assert_close(service.predict([query]), logit)

        body = {"model": "m", "query": query, "documents": documents, "top_n": 2}
        results = service.ok("/openai/v1/rerank", body)["results"]
        ranked = model.rank(query, documents, top_k=2)
        assert [item["index"] for item in results] == [item["corpus_id"] for item in ranked]
        assert_close([item["relevance_score"] for item in results], [x["score"] for x in ranked])


def classifier():
    tokenizer = transformers.AutoTokenizer.from_pretrained(SMALL)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(SMALL, num_labels=20)
    logits = torch.stack([logits_of(model, tokenizer, text) for text in TEXTS])
    model.save_pretrained("topics")
    assert_refused("tokenizer.save_pretrained", "topics")

    tokenizer.save_pretrained("topics")
    with served("topics") as service:
        assert service.predict(TEXTS) == logits.argmax(-1).tolist()
    with served("topics", "--return_probabilities") as service:
        assert_close(service.predict(TEXTS), logits.softmax(-1))
        assert_close(
            service.predict([TEXTS]), logits_of(model, tokenizer, *TEXTS).softmax(-1)[None]
        )


def kserve_results():
    tokenizer = transformers.AutoTokenizer.from_pretrained(SMALL)
    classes = transformers.AutoModelForSequenceClassification.from_pretrained(SMALL, num_labels=3)
    tags = transformers.AutoModelForTokenClassification.from_pretrained(SMALL, num_labels=5)
    for name, model in [("classes", classes), ("tags", tags)]:
        model.save_pretrained(name)
        tokenizer.save_pretrained(name)

    logits = logits_of(classes, tokenizer, TEXTS[0])
    for flag, scores in [("probabilities", logits.softmax(-1)), ("raw_logits", logits)]:
        with served("classes", "--results=kserve", f"--return_{flag}") as service:
            by_class = service.predict(TEXTS)[0]
            assert_close([by_class[key] for key in "012"], scores)
            by_class = ast.literal_eval(service.infer(TEXTS, [2])[0])
            assert_close([by_class[key] for key in range(3)], scores)

    expected = [logits_of(tags, tokenizer, text).argmax(-1).tolist() for text in TEXTS]
    with served("tags") as service:
        assert service.predict(TEXTS) == expected
        assert service.infer(TEXTS, [2])[0, -1] == -100
    with served("tags", "--results=kserve") as service:
        assert service.predict(TEXTS) == [[row] for row in expected]
    with served("tags", "--results=kserve", "--return_offsets_mapping") as service:
        answer = service.ok(PREDICT, {"instances": TEXTS[:1]})
        assert answer["predictions"] == [expected[:1]], answer
        assert answer["outputs"][0]["data"][:4] == [0, 0, 0, 3], answer
    with served("tags", "--task=token-classification") as service:
        entities = transformers.pipeline("ner", "tags")(TEXTS[0], aggregation_strategy="simple")
        [answer] = service.predict(TEXTS[:1], aggregation_strategy="simple")
        assert [item["word"] for item in answer] == [item["word"] for item in entities]

        settings = {"aggregation_strategy": "simple", "stride": 16}
        entities = transformers.pipeline("ner", "tags")(LONG_TEXT, **settings)
        [answer] = service.predict([LONG_TEXT], **settings)
        assert [item["end"] for item in answer] == [item["end"] for item in entities]


def cased_tokenizer():
    name, text = "dslim/bert-base-NER", "Wolfgang lives in Berlin"
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    model = transformers.AutoModelForTokenClassification.from_pretrained(name)
    for seen, arguments in [(text.lower(), []), (text, ["--disable_lower_case"])]:
        with served(name, "--results=kserve", *arguments) as service:
            expected = logits_of(model, tokenizer, seen).argmax(-1).tolist()
            assert service.predict([text]) == [[expected]]
            chosen = service.ok("/v1/models/m/example", None)["chosen"]
            assert ("add --disable_lower_case" in chosen.get("case", "")) == (seen != text), chosen


def masks():
    name, text = "distilbert/distilbert-base-uncased", "Paris is the [MASK] of France."
    best = transformers.pipeline("fill-mask", name)(text)[0]
    with served(name) as service:
        assert service.predict([text]) == [best["sequence"]]
        service.refuses(PREDICT, {"instances": TEXTS}, "has no [MASK]")
        service.refuses(PREDICT, {"instances": [text + LONG_TEXT]}, "--max_length=512")
    with served(name, "--results=kserve") as service:
        assert service.predict([text]) == [best["token_str"]]
        assert len(service.predict([text + LONG_TEXT])) == 1
        service.refuses(PREDICT, {"instances": [LONG_TEXT + text]}, "before its [MASK]")

    parts = [modules.Transformer(name), modules.Pooling(768, "mean"), modules.Normalize()]
    with served(name, "--task=text_embedding") as service:
        assert_close(service.predict(TEXTS), mean_embedder(parts).encode(TEXTS))
    assert_refused("would be random", name, "--task=sequence_classification")
    assert_refused("would be random", SMALL, "--task=rerank")


def translator():
    name = "google-t5/t5-small"
    prompts = [f"translate English to German: {text}" for text in TEXTS]
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    model = transformers.AutoModelForSeq2SeqLM.from_pretrained(name)
    expected = []
    for prompt in prompts:
        ids = model.generate(**tokenizer(prompt, return_tensors="pt"), max_new_tokens=40)
        expected.append(tokenizer.decode(ids[0], skip_special_tokens=True))

    with served(name) as service:
        assert service.predict(prompts) == expected
        service.refuses(PREDICT, {"instances": [LONG_TEXT]}, "the model takes 512")
        body = {"model": "m", "prompt": prompts, "max_tokens": 40}
        choices = service.ok("/openai/v1/completions", body)["choices"]
        assert [choice["text"] for choice in choices] == expected
        assert service.ok("/v1/completions", {**body, "stream": True}).endswith("[DONE]\n\n")


def photograph():
    pixels = np.random.default_rng(0).integers(0, 255, (6, 8, 3), dtype=np.uint8)
    image = Image.fromarray(pixels).resize((320, 240), Image.BICUBIC)
    file = io.BytesIO()
    image.save(file, "PNG")
    return image, base64.b64encode(file.getvalue()).decode()


def resnet18():
    image, encoded = photograph()
    name = "timm/resnet18.a1_in1k"
    model = timm.create_model(f"hf_hub:{name}", pretrained=True).eval()
    transform = timm.data.create_transform(**timm.data.resolve_model_data_config(model))
    best = model(transform(image)[None])[0].softmax(-1).topk(5)
    labels = [timm.data.ImageNetInfo().index_to_description(index) for index in best.indices]

    with served(name) as service:
        for row in ({"b64": encoded}, encoded, np.asarray(image).tolist()):
            [answer] = service.predict([row])
            assert [item["label"] for item in answer] == labels
            assert_close([item["score"] for item in answer], best.values)
        assert json.loads(service.infer([encoded], [1])[0]) == answer
        service.refuses(PREDICT, {"instances": ["cat.png"]}, "addresses are not fetched")
        service.refuses(PREDICT, {"instances": [encoded[:400]]}, "not a whole JPEG")


def images_and_speech():
    image, encoded = photograph()
    for name in ("microsoft/resnet-50", "google/vit-base-patch16-224"):
        expected = transformers.pipeline("image-classification", name)(image, top_k=2)
        with served(name) as service:
            [answer] = service.predict([{"b64": encoded}], top_k=2)
            assert [item["label"] for item in answer] == [item["label"] for item in expected]
            assert_close([item["score"] for item in answer], [item["score"] for item in expected])

    features = transformers.pipeline("image-feature-extraction", name)(image)
    with served(name, "--task=image-feature-extraction") as service:
        assert_close(service.predict([encoded]), [features])
        service.refuses(PREDICT, {"instances": [encoded], "parameters": {"pool": True}}, "pooler")

    transformers.AutoModel.from_pretrained(name).save_pretrained("headless")
    transformers.AutoImageProcessor.from_pretrained(name).save_pretrained("headless")
    assert_refused("would be random", "headless", "--task=image-classification")

    name = "openai/whisper-tiny"
    samples = np.sin(np.arange(16000) / 9, dtype=np.float32)
    file = io.BytesIO()
    soundfile.write(file, samples, 16000, format="WAV", subtype="FLOAT")
    recognize = transformers.pipeline("automatic-speech-recognition", name)
    expected = recognize(samples, generate_kwargs={"language": "en"})
    with served(name) as service:
        encoded = base64.b64encode(file.getvalue()).decode()
        assert service.predict([{"b64": encoded}], language="en") == [expected]
        settings = {"language": "de", "task": "translate"}
        expected = recognize(samples, generate_kwargs=dict(settings))
        assert service.predict([{"b64": encoded}], **settings) == [expected]


def adapt(model, folder, **settings):
    """Saves an adapter whose weights are random, so that it changes the results."""
    adapted = peft.get_peft_model(model, peft.LoraConfig(init_lora_weights=False, **settings))
    adapted.save_pretrained(folder)
    return adapted.eval()


def adapters():
    model = SentenceTransformer(SMALL)
    plain = model.encode(TEXTS)
    adapt(model.transformers_model, "tuned", target_modules=["query"])
    with served("tuned") as service:
        assert_close(service.predict(TEXTS), model.encode(TEXTS))
        assert not np.allclose(service.predict(TEXTS), plain, atol=1e-3)

    tokenizer = transformers.AutoTokenizer.from_pretrained(SMALL)
    base = transformers.AutoModelForSequenceClassification.from_pretrained(SMALL, num_labels=3)
    model = adapt(base, "head", task_type="SEQ_CLS")
    with served("head", "--return_raw_logits") as service:
        assert_close(service.predict(TEXTS)[1], logits_of(model, tokenizer, TEXTS[1]))
    assert_refused("the adapter does not fit", "head", "--task=text_embedding")


def generating_adapter():
    tokenizer = transformers.AutoTokenizer.from_pretrained(DECODER)
    tokens = tokenizer(TEXTS[0], return_tensors="pt")

    def continuation(model):
        ids = model.generate(**tokens, max_new_tokens=12, do_sample=False)
        return tokenizer.decode(ids[0, tokens["input_ids"].shape[1] :], skip_special_tokens=True)

    base = transformers.AutoModelForCausalLM.from_pretrained(DECODER)
    plain = continuation(base)
    expected = continuation(adapt(base, "writer", task_type="CAUSAL_LM", lora_alpha=64))
    assert expected != plain

    body = {"model": "m", "prompt": TEXTS[0], "max_tokens": 12, "temperature": 0}
    with in_cluster("writer", []) as service:
        answer = service.ok("/openai/v1/completions", body)
        assert (answer["model"], answer["choices"][0]["text"]) == ("m", expected), answer
        events = service.ok("/openai/v1/completions", {**body, "stream": True})
        assert events.endswith("data: [DONE]\n\n") and events.count("[DONE]") == 1, events
        assert service.post("/health", None)[0] == 200
        service.refuses("/v1/completions", {**body, "n": 2}, "needs vLLM")


IN_PROCESS_CASES = [
    embeddings,
    modules_and_prompts,
    other_sentence_models,
    reranker,
    classifier,
    kserve_results,
    cased_tokenizer,
    masks,
    translator,
    resnet18,
    images_and_speech,
    adapters,
]

if __name__ == "__main__":
    command_line = argparse.ArgumentParser()
    command_line.add_argument("--muster")
    command_line.add_argument("cases", nargs="*")
    given = command_line.parse_args()
    MUSTER = given.muster

    torch.set_grad_enabled(False)
    for case in [globals()[name] for name in given.cases] or IN_PROCESS_CASES:
        torch.manual_seed(0)
        case()
        print(f"{case.__name__} is right", flush=True)

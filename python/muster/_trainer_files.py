"""The layout of the checkpoints that hold the files of Hugging Face's Trainer."""

FOLDER = "trainer"
STATE_FILE = "trainer_state.json"
NOT_FOR_LOADING = ("optimizer", "rng_state", "scheduler.")

"""mlflow_registry.py add TEXT [BUCKET_URI] | alias VERSION: changes the model `churn` in MLflow."""

import sys

import mlflow

client = mlflow.MlflowClient()
if sys.argv[1] == "alias":
    client.set_registered_model_alias("churn", "champion", sys.argv[2])
elif len(sys.argv) > 3:
    client.create_model_version("churn", sys.argv[3])
elif not client.search_registered_models():

    class Constant(mlflow.pyfunc.PythonModel):
        def predict(self, context, model_input, params=None):
            return model_input

    with mlflow.start_run():
        logged = mlflow.pyfunc.log_model(name="model", python_model=Constant(), pip_requirements=[])
    with open("weights", "w") as file:
        file.write(sys.argv[2])
    client.log_model_artifact(logged.model_id, "weights")
    mlflow.register_model(logged.model_uri, "churn")
else:
    with mlflow.start_run() as run:
        mlflow.log_text(sys.argv[2], "model/weights")
        mlflow.log_text("nested", "model/data files/part 1.txt")
    client.create_model_version("churn", f"runs:/{run.info.run_id}/model", run.info.run_id)

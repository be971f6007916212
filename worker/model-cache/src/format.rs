//! The formats that the built-in server loads.

use serde::{Deserialize, Serialize};

/// In the order of preference when one folder is a model of several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Format {
    Mlflow,
    HuggingFace,
    TensorFlow,
    Onnx,
    PyTorch,
    Sklearn,
    Xgboost,
    LightGbm,
    Alibi,
    /// A user's own code. It is never inferred from files.
    Python,
}

impl Format {
    pub(crate) const ALL: [Self; 10] = [
        Self::Mlflow,
        Self::HuggingFace,
        Self::TensorFlow,
        Self::Onnx,
        Self::PyTorch,
        Self::Sklearn,
        Self::Xgboost,
        Self::LightGbm,
        Self::Alibi,
        Self::Python,
    ];

    /// Its name in manifests, in the server's arguments and in the image map.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mlflow => "mlflow",
            Self::HuggingFace => "huggingface",
            Self::TensorFlow => "tensorflow",
            Self::Onnx => "onnx",
            Self::PyTorch => "pytorch",
            Self::Sklearn => "sklearn",
            Self::Xgboost => "xgboost",
            Self::LightGbm => "lightgbm",
            Self::Alibi => "alibi",
            Self::Python => "python",
        }
    }

    /// What a model of this format consists of.
    pub(crate) fn layout(self) -> &'static str {
        match self {
            Self::Mlflow => "a folder with the file MLmodel",
            Self::HuggingFace => "a folder with config.json, as save_pretrained() writes it",
            Self::TensorFlow => "a SavedModel, such as 1/saved_model.pb",
            Self::Onnx => "a file NAME.onnx",
            Self::PyTorch => "a file of torch.export.save() (.pt2) or TorchScript (.pt)",
            Self::Sklearn => "a file NAME.joblib, .pkl or .pickle",
            Self::Xgboost => "a file of save_model(): NAME.json, .ubj or .bst",
            Self::LightGbm => "a file of save_model(): NAME.txt or .bst",
            Self::Alibi => "the file explainer.dill",
            Self::Python => "a Python file with load() and predict()",
        }
    }

    /// The modules that a fork server imports. Other libraries start threads when they are
    /// imported.
    pub(crate) fn preloaded_modules(self) -> Option<&'static str> {
        match self {
            Self::Sklearn => Some(
                "joblib, sklearn.compose, sklearn.ensemble, sklearn.neighbors, \
                 sklearn.neural_network, sklearn.pipeline, sklearn.svm",
            ),
            Self::Xgboost => Some("xgboost"),
            Self::LightGbm => Some("lightgbm"),
            Self::PyTorch => Some("torch, torch._dynamo, torch._export.serde.serialize"),
            Self::Onnx | Self::Python => Some("numpy"),
            Self::Mlflow | Self::HuggingFace | Self::TensorFlow | Self::Alibi => None,
        }
    }
}

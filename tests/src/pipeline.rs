//! Builds compiled pipelines whose steps are shell scripts.

use serde_json::{Value, json};

/// A pipeline. Each step writes its artifact `out` to `$0`, and finds its inputs at `$1` and on.
#[derive(Debug, Clone)]
pub struct ShellPipeline {
    spec: Value,
    platform: Value,
    /// The task that was added last.
    last: String,
}

impl ShellPipeline {
    /// Starts a pipeline without tasks.
    pub fn new(name: &str) -> Self {
        let spec = json!({"pipelineInfo": {"name": name}, "schemaVersion": "2.1.0"});
        Self { spec, platform: json!({}), last: String::new() }
    }

    /// Adds a step that takes the artifacts of the tasks `inputs`.
    pub fn step(mut self, name: &str, inputs: &[&str], script: &str) -> Self {
        let mut command = ["sh", "-ec", script].map(str::to_owned).to_vec();
        command.push("{{$.outputs.artifacts['out'].path}}".into());
        for input in inputs {
            command.push(format!("{{{{$.inputs.artifacts['{input}'].path}}}}"));
        }
        self.add_task(name, json!({"container": {"image": "busybox", "command": command}}));

        for input in inputs {
            self.spec["components"][name]["inputDefinitions"]["artifacts"][input] = dataset();
            self.task()["inputs"]["artifacts"][input] =
                json!({"taskOutputArtifact": {"producerTask": input, "outputArtifactKey": "out"}});
        }
        self.task()["dependentTasks"] = json!(inputs);
        self
    }

    /// Adds a task that imports an artifact.
    pub fn importer(mut self, name: &str, uri: &str) -> Self {
        let importer =
            json!({"artifactUri": {"constant": uri}, "typeSchema": dataset()["artifactType"]});
        self.add_task(name, json!({"importer": importer}));
        self
    }

    fn add_task(&mut self, name: &str, executor: Value) {
        name.clone_into(&mut self.last);
        self.spec["deploymentSpec"]["executors"][name] = executor;
        self.spec["components"][name] =
            json!({"executorLabel": name, "outputDefinitions": {"artifacts": {"out": dataset()}}});
        *self.task() =
            json!({"componentRef": {"name": name}, "cachingOptions": {"enableCache": true}});
    }

    fn task(&mut self) -> &mut Value {
        &mut self.spec["root"]["dag"]["tasks"][&self.last]
    }

    fn settings(&mut self) -> &mut Value {
        &mut self.platform["deploymentSpec"]["executors"][&self.last]
    }

    /// Makes the last step run on a node.
    pub fn on(mut self, node: &str) -> Self {
        self.settings()["nodeSelector"] = json!({"labels": {"kubernetes.io/hostname": node}});
        self
    }

    /// Makes the last step a gang.
    pub fn ranks(mut self, ranks: u32) -> Self {
        let annotations = json!({"muster.dev/world-size": ranks.to_string()});
        self.settings()["podMetadata"] = json!({"annotations": annotations});
        self
    }

    /// Makes each rank of the last step request CPUs.
    pub fn cpus(mut self, cpus: u32) -> Self {
        self.spec["deploymentSpec"]["executors"][&self.last]["container"]["resources"] =
            json!({"resourceCpuRequest": cpus.to_string()});
        self
    }

    /// Puts the last step into a pipeline of its own, which has the step's name, inputs and output.
    pub fn nested(mut self) -> Self {
        let name = self.last.clone();
        let mut inner = self.task().clone();
        inner["dependentTasks"] = json!([]);
        for (input, source) in inner["inputs"]["artifacts"].as_object_mut().into_iter().flatten() {
            *source = json!({"componentInputArtifact": input});
        }

        let selector = json!({"producerSubtask": name, "outputArtifactKey": "out"});
        let outputs = json!({"artifacts": {"out": {"artifactSelectors": [selector]}}});
        let mut component = self.spec["components"][&name].clone();
        component.as_object_mut().expect("a component").remove("executorLabel");
        component["dag"] = json!({"tasks": {&name: inner}, "outputs": outputs});

        let pipeline = format!("{name}-pipeline");
        self.spec["components"][&pipeline] = component;
        self.task()["componentRef"]["name"] = pipeline.into();
        self
    }

    /// Gives the run a workspace, which steps find at `/kfp-workspace`.
    pub fn with_workspace(mut self) -> Self {
        self.platform["pipelineConfig"] = json!({"workspace": {"size": "1Gi"}});
        self
    }

    /// Returns the file that `muster pipeline run` takes.
    pub fn to_yaml(&self) -> String {
        format!("{}\n---\n{}\n", self.spec, json!({"platforms": {"kubernetes": self.platform}}))
    }
}

fn dataset() -> Value {
    json!({"artifactType": {"schemaTitle": "system.Dataset"}})
}

//! A container's properties: their overrides, and their translation to a job's spec.

use std::path::Path;

use proto::{secrets, template, v1};
use submission::image;

use super::{
    error::{ApiResult, ensure, invalid, unsupported},
    json::shapes,
    model::{Container, ResourceRequirement, StringMap, Variable, Volume},
    names::resource_name,
};

const SHM_PATH: &str = "/dev/shm";

shapes! {
    pub struct ContainerOverrides {
        command: Vec<String>,
        environment: Vec<Variable>,
        vcpus: Option<u32>,
        memory: Option<u32>,
        resource_requirements: Vec<ResourceRequirement>,
        instance_type: Option<String>,
    }
}

impl Container {
    /// Applies overrides. Variables and resources are replaced one by one.
    pub fn apply(&mut self, overrides: ContainerOverrides) {
        if !overrides.command.is_empty() {
            self.command = overrides.command;
        }
        self.environment
            .retain(|old| overrides.environment.iter().all(|new| new.name != old.name));
        self.environment.extend(overrides.environment);
        let requirements = overrides.resource_requirements;
        self.resource_requirements
            .retain(|old| requirements.iter().all(|new| new.r#type != old.r#type));
        self.resource_requirements.extend(requirements);
        self.vcpus = overrides.vcpus.or(self.vcpus);
        self.memory = overrides.memory.or(self.memory);
        self.instance_type = overrides.instance_type.or(self.instance_type.take());
    }

    /// Replaces each argument `Ref::NAME` by that parameter.
    pub fn substitute(&mut self, parameters: &StringMap) -> ApiResult<()> {
        let mut bytes = 0;
        for argument in &mut self.command {
            let Some(name) = argument.strip_prefix("Ref::") else {
                continue;
            };
            let missing = || {
                invalid(
                    "parameters",
                    &format!("has no value for the command's `Ref::{name}`"),
                )
            };
            let value = parameters.get(name).ok_or_else(missing)?;
            bytes += value.len();
            ensure(
                bytes <= proto::limits::ANNOTATION_BYTES,
                "parameters",
                "make the command longer than 64 KiB",
            )?;
            argument.clone_from(value);
        }
        Ok(())
    }

    /// The spec of a job that runs this container.
    pub fn to_spec(&self) -> ApiResult<v1::JobSpec> {
        self.check_supported()?;
        let secrets = self.secrets.iter().map(|one| {
            Ok((
                one.name.clone(),
                secret("secrets.valueFrom", &one.value_from)?,
            ))
        });
        let secrets: StringMap = secrets.collect::<ApiResult<_>>()?;
        let variables = self
            .environment
            .iter()
            .filter(|one| !secrets.contains_key(&one.name));
        Ok(v1::JobSpec {
            image: Some(self.to_image()?),
            command: self
                .command
                .iter()
                .map(|argument| template::literal(argument).into_owned())
                .collect(),
            env: variables
                .map(|one| (one.name.clone(), template::literal(&one.value).into_owned()))
                .collect(),
            secrets,
            resources: Some(self.resources()?),
            constraints: self.constraints()?,
            mounts: self.mounts()?,
            shm_mib: self.shm_mib().unwrap_or(0).into(),
            ..v1::JobSpec::default()
        })
    }

    fn check_supported(&self) -> ApiResult<()> {
        if self.readonly_root_filesystem == Some(true) {
            return Err(unsupported(
                "readonlyRootFilesystem",
                "leave it out: a job's changes to its image are private",
            ));
        }
        if self
            .linux_parameters
            .as_ref()
            .is_some_and(|linux| !linux.devices.is_empty())
        {
            return Err(unsupported(
                "linuxParameters.devices",
                "ask for GPUs in `resourceRequirements`",
            ));
        }
        let driver = self
            .log_configuration
            .as_ref()
            .map(|logs| logs.log_driver.as_str());
        let is_local = matches!(driver, None | Some("awslogs" | "json-file"));
        ensure(
            is_local,
            "logConfiguration.logDriver",
            "must be awslogs or json-file",
        )?;
        let system = self
            .runtime_platform
            .as_ref()
            .and_then(|platform| platform.operating_system_family.as_deref());
        ensure(
            matches!(system, None | Some("LINUX")),
            "runtimePlatform.operatingSystemFamily",
            "must be LINUX",
        )
    }

    fn to_image(&self) -> ApiResult<v1::Image> {
        let user = self.user.clone().unwrap_or_default();
        ensure(
            user.is_empty() || proto::image::is_user(&user),
            "user",
            "must be USER or USER:GROUP",
        )?;
        let reference = image::reference(&self.image, Path::new(""));
        let credentials = self
            .repository_credentials
            .as_ref()
            .map(|one| one.credentials_parameter.as_str());
        let secret =
            credentials.map(|source| secret("repositoryCredentials.credentialsParameter", source));
        Ok(v1::Image {
            reference: reference.map_err(|why| invalid("image", &format!("is invalid: {why}")))?,
            secret: secret.transpose()?.unwrap_or_default(),
            user,
            entrypoint: None,
            start_in_workdir: true,
        })
    }

    /// `resourceRequirements` take precedence over the older `vcpus` and `memory`.
    fn resources(&self) -> ApiResult<v1::Resources> {
        let mut resources = v1::Resources {
            cpu_milli: u64::from(self.vcpus.unwrap_or(1)) * 1_000,
            memory_mib: self.memory.unwrap_or(0).into(),
            gpus: 0,
            scratch_gib: self
                .ephemeral_storage
                .as_ref()
                .map_or(0, |storage| storage.size_gib.into()),
        };
        for ResourceRequirement {
            r#type: kind,
            value,
        } in &self.resource_requirements
        {
            match (kind.as_str(), value.parse::<f64>(), value.parse::<u32>()) {
                ("VCPU", Ok(cpus @ 0.001..=1e6), _) => {
                    resources.cpu_milli = (cpus * 1e3).round() as u64
                }
                ("MEMORY", _, Ok(mib @ 1..)) => resources.memory_mib = mib.into(),
                ("GPU", _, Ok(gpus)) => resources.gpus = gpus,
                _ => {
                    let expected = "give VCPU as a positive number, and MEMORY (in MiB) and GPU as whole numbers";
                    return Err(invalid(
                        "resourceRequirements",
                        &format!("has the invalid {kind} `{value}`; {expected}"),
                    ));
                }
            }
        }
        Ok(resources)
    }

    fn constraints(&self) -> ApiResult<Vec<v1::Constraint>> {
        let architecture = match self
            .runtime_platform
            .as_ref()
            .and_then(|one| one.cpu_architecture.as_deref())
        {
            None => None,
            Some("X86_64") => Some("x86_64".to_owned()),
            Some("ARM64") => Some("aarch64".to_owned()),
            Some(_) => {
                return Err(invalid(
                    "runtimePlatform.cpuArchitecture",
                    "must be X86_64 or ARM64",
                ));
            }
        };
        let instance_type = constraint("instance_type", self.instance_type.as_slice());
        Ok(constraint("architecture", architecture.as_slice())
            .into_iter()
            .chain(instance_type)
            .collect())
    }

    fn shm_mib(&self) -> Option<u32> {
        let linux = self.linux_parameters.as_ref()?;
        linux
            .tmpfs
            .iter()
            .find(|one| one.container_path == SHM_PATH)
            .map(|one| one.size)
            .or(linux.shared_memory_size)
    }

    fn mounts(&self) -> ApiResult<Vec<v1::Mount>> {
        let mut mounts = Vec::new();
        for point in &self.mount_points {
            let name = &point.source_volume;
            let missing = || {
                invalid(
                    "mountPoints.sourceVolume",
                    &format!("names `{name}`, which is not in `volumes`"),
                )
            };
            let source = self
                .volumes
                .iter()
                .find(|volume| volume.name == *name)
                .ok_or_else(missing)?
                .source();
            let is_single = || {
                self.mount_points
                    .iter()
                    .filter(|other| other.source_volume == *name)
                    .count()
                    == 1
            };
            ensure(
                !source.is_empty() || is_single(),
                "mountPoints",
                "can use a volume without a source only once",
            )?;
            mounts.push(v1::Mount {
                source,
                path: point.container_path.clone(),
                read_only: point.read_only == Some(true),
            });
        }
        let temporary = self
            .linux_parameters
            .iter()
            .flat_map(|linux| &linux.tmpfs)
            .filter(|one| one.container_path != SHM_PATH);
        mounts.extend(temporary.map(|one| v1::Mount {
            path: one.container_path.clone(),
            ..v1::Mount::default()
        }));
        Ok(mounts)
    }
}

impl Volume {
    /// The `Mount.source`, which is empty for a private directory.
    fn source(&self) -> String {
        let Some(efs) = &self.efs_volume_configuration else {
            return self
                .host
                .as_ref()
                .and_then(|host| host.source_path.clone())
                .unwrap_or_default();
        };
        let access_point = efs
            .authorization_config
            .as_ref()
            .and_then(|config| config.access_point_id.as_ref());
        let name = access_point.unwrap_or(&efs.file_system_id);
        match efs
            .root_directory
            .as_deref()
            .unwrap_or_default()
            .trim_matches('/')
        {
            "" => name.clone(),
            directory => format!("{name}/{directory}"),
        }
    }
}

/// The constraint that a worker's label has one of `values`, if there are any.
pub fn constraint(label: &str, values: &[String]) -> Option<v1::Constraint> {
    (!values.is_empty()).then(|| v1::Constraint {
        label: label.to_owned(),
        values: values.to_vec(),
        ..Default::default()
    })
}

/// The grid's name for a secret that is given as an SSM parameter's ARN or name, or in the grid's own form.
fn secret(field: &str, text: &str) -> ApiResult<String> {
    let parameter = format!(
        "ssm:/{}",
        resource_name(text, "parameter").trim_start_matches('/')
    );
    let source = [text.to_owned(), parameter]
        .into_iter()
        .find(|source| secrets::Source::parse(source).is_some());
    source.ok_or_else(|| {
        invalid(
            field,
            "must be an SSM parameter or `file:NAME`; Secrets Manager is not supported",
        )
    })
}

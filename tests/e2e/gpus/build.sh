#!/bin/sh -e
# Puts NVIDIA's nvidia-smi and NVML from Debian 12's non-free, and the stub of NVML, into the working directory. It installs nothing.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror bookworm non-free" > sources.list
mkdir -p lists/partial cache bin driver stub
apt() {
    apt-get -qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=- \
        -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD/cache" "$@"
}
apt update
apt download nvidia-smi libnvidia-ml1
for package in ./*.deb; do dpkg-deb -x "$package" root; done

cp root/usr/lib/nvidia/current/nvidia-smi bin/
cp root/usr/lib/*/nvidia/current/libnvidia-ml.so.1 driver/
cc -shared -fPIC -o stub/libnvidia-ml.so.1 "$(dirname "$0")/nvml.c"

# docker build -f deploy/kubernetes/Dockerfile -t weave-net:3.0.0-rc.5 .
FROM node:26-bookworm-slim AS build
WORKDIR /src
COPY package.json package-lock.json .npmrc tsconfig.json ./
RUN npm ci --ignore-scripts
# Build the AEGIS-256 library.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev python3-pip
COPY deploy/package/libaegis.sh ./
RUN mkdir dist && sh libaegis.sh dist
COPY . .
# The build context has no git history, so only this argument can mark the image as a release.
ARG WEAVE_BUILD_VERSION
RUN node scripts/build.ts && node deploy/package/assemble-container-image.ts --out /image

# Build the standard loopback and portmap CNI plugins, for nodes that do not have them.
FROM golang:1.27 AS reference
RUN CGO_ENABLED=0 GOBIN=/reference go install -ldflags '-s -w' \
      github.com/containernetworking/plugins/plugins/main/loopback@v1.10.0 \
      github.com/containernetworking/plugins/plugins/meta/portmap@v1.10.0

# The Node base image is not used here, because its layers also contain npm, Yarn, C headers and
# debug symbols.
FROM debian:bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends iproute2 libatomic1 libssl3 libstdc++6 nftables tini \
 && rm -rf /var/lib/apt/lists/*
COPY --from=build /image /opt/weave-net
# The router copies the CNI plugin to the host, together with Node.
COPY --from=build /src/dist/workloads/cni/plugin/weave-net.cjs /usr/local/lib/weave-net/weave-net
COPY --from=reference /reference /usr/local/lib/weave-net/reference
# Weave Net 2 images have the CLI at /home/weave/weave. launch.sh, init.sh and weave-npc only report
# that the manifests are out of date.
COPY deploy/kubernetes/home /home/weave
RUN ln -s /home/weave/launch.sh /home/weave/init.sh \
 && ln -s /opt/weave-net/node /usr/local/bin/node \
 && ln -s /opt/weave-net/dist/cli/weave.js /usr/local/bin/weave \
 && ln -s /opt/weave-net/dist/router/main.js /usr/local/bin/weaver \
 && ln -s /opt/weave-net/dist/cli/weave.js /home/weave/weave \
 && ln -s /opt/weave-net/dist/router/main.js /home/weave/weaver \
 && ln -s /home/weave/launch.sh /usr/bin/weave-npc
# Runs as root, because the router changes the host's network. tini reaps orphaned processes.
ENTRYPOINT ["tini", "--", "/home/weave/start-node.sh"]

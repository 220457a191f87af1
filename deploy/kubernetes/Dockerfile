# docker build -f deploy/kubernetes/Dockerfile -t weave-net:3.0.0 .
FROM node:24-bookworm-slim AS compiled
WORKDIR /src
COPY package.json package-lock.json .npmrc tsconfig.json ./
RUN npm ci
# Build the AEGIS-256 library.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev python3-pip
COPY deploy/package/libaegis.sh ./
RUN mkdir dist && sh libaegis.sh dist
COPY . .
RUN npm run build

# The CNI plugin runs on the host, which has no Node, so it is built as a self-contained executable
# that works on every CPU of the architecture.
FROM compiled AS plugin
RUN node dist/deploy/package/build.js --only bun --architecture $(node -p process.arch) --out /out \
 && mkdir /plugin && mv /out/weave-net-linux-* /plugin/weave-net \
 && cd /plugin && sha256sum weave-net > weave-net.sha256

# Build the standard loopback and portmap CNI plugins, for nodes that do not have them.
FROM golang:1.26 AS reference
RUN CGO_ENABLED=0 GOBIN=/reference go install -ldflags '-s -w' \
      github.com/containernetworking/plugins/plugins/main/loopback@v1.10.0 \
      github.com/containernetworking/plugins/plugins/meta/portmap@v1.10.0

FROM compiled AS build
RUN npm prune --omit=dev && rm -rf dist/test dist/bench

FROM node:24-bookworm-slim
RUN apt-get update \
 && apt-get install --yes --no-install-recommends iproute2 libssl3 nftables tini \
 && rm -rf /var/lib/apt/lists/* /usr/local/lib/node_modules /opt/yarn*
COPY --from=build /src/package.json /opt/weave-net/package.json
COPY --from=build /src/node_modules /opt/weave-net/node_modules
COPY --from=build /src/dist /opt/weave-net/dist
COPY --from=plugin /plugin /usr/local/lib/weave-net
COPY --from=reference /reference /usr/local/lib/weave-net/reference
# Weave Net 2 images have the CLI at /home/weave/weave. launch.sh, init.sh and weave-npc only report
# that the manifests are out of date.
COPY deploy/kubernetes/home /home/weave
RUN ln -s /home/weave/launch.sh /home/weave/init.sh \
 && ln -s /opt/weave-net/dist/cli/weave.js /usr/local/bin/weave \
 && ln -s /opt/weave-net/dist/router/main.js /usr/local/bin/weaver \
 && ln -s /opt/weave-net/dist/cli/weave.js /home/weave/weave \
 && ln -s /opt/weave-net/dist/router/main.js /home/weave/weaver \
 && ln -s /home/weave/launch.sh /usr/bin/weave-npc
# Runs as root, because the router changes the host's network. tini reaps orphaned processes.
ENTRYPOINT ["tini", "--", "/home/weave/start-node.sh"]

/**
 * Connects the router to its initial peers, which are the Docker Swarm managers. This runs as a
 * separate process, because the Docker engine does not respond until the plugin has started.
 * Source: Docker Engine API, "Get system information".
 */
import { request } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { createHttpTransport } from '../../api/io/http-transport.js';
import { RouterClient } from '../../api/router-client.js';
import { parseEndpointIp, parseIpOrNull } from '../../core/ip.js';
import { formatTargetHost } from '../../core/peer-target-address.js';

const TIMEOUT_MS = 5000;
const PAUSE_MS = 2000;
const ATTEMPTS = 60;

interface DockerInfo {
  readonly Swarm?: {
    readonly NodeAddr?: string;
    readonly RemoteManagers?: readonly { readonly Addr: string }[] | null;
  };
}

function fetchEngineInfo(socketPath: string): Promise<DockerInfo> {
  return new Promise((resolve, reject) => {
    const call = request({ socketPath, path: '/info' }, (response) => {
      (json(response) as Promise<DockerInfo>).then(resolve, reject);
    });
    call.setTimeout(TIMEOUT_MS, () => call.destroy(new Error('the Docker engine did not respond')));
    call.on('error', reject);
    call.end();
  });
}

const [path = '', engineSocket = '/var/run/docker.sock'] = process.argv.slice(2);
const router = new RouterClient(createHttpTransport([{ kind: 'unix', path }]));
for (let attempt = 0; attempt < ATTEMPTS; attempt += 1) {
  try {
    const { NodeAddr: localAddress = '', RemoteManagers: managers } =
      (await fetchEngineInfo(engineSocket)).Swarm ?? {};
    const others = (managers ?? [])
      .flatMap(({ Addr }) => parseEndpointIp(Addr) ?? [])
      .filter((ip) => ip !== parseIpOrNull(localAddress))
      .map(formatTargetHost);
    if (others.length > 0) await router.connect(others, { replace: false });
    break;
  } catch {
    await sleep(PAUSE_MS);
  }
}

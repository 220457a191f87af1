/**
 * Connects the router to its initial peers, which are the Docker Swarm managers with IPv4
 * addresses. This runs as a separate process, because the Docker engine does not respond until the
 * plugin has started.
 * Source: Docker Engine API, "Get system information".
 */
import { request } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import { createHttpTransport } from '../../api/io/http-transport.js';
import { RouterClient } from '../../api/router-client.js';

const TIMEOUT_MS = 5000;
const PAUSE_MS = 2000;
const ATTEMPTS = 60;

interface Info {
  readonly Swarm?: {
    readonly NodeAddr?: string;
    readonly RemoteManagers?: readonly { readonly Addr: string }[] | null;
  };
}

function fetchEngineInfo(): Promise<Info> {
  return new Promise((resolve, reject) => {
    const options = { socketPath: '/var/run/docker.sock', path: '/info' };
    const call = request(options, async (response) => {
      let text = '';
      for await (const chunk of response) text += chunk;
      resolve(JSON.parse(text));
    });
    call.setTimeout(TIMEOUT_MS, () => call.destroy(new Error('the Docker engine did not respond')));
    call.on('error', reject);
    call.end();
  });
}

const [path = ''] = process.argv.slice(2);
const router = new RouterClient(createHttpTransport([{ kind: 'unix', path }]));
for (let attempt = 0; attempt < ATTEMPTS; attempt += 1) {
  try {
    const { NodeAddr: localAddress = '', RemoteManagers: managers } =
      (await fetchEngineInfo()).Swarm ?? {};
    const addresses = (managers ?? []).map(({ Addr }) => Addr.replace(/:\d+$/, ''));
    const others = addresses.filter(
      (address) => /^[\d.]+$/.test(address) && address !== localAddress,
    );
    if (others.length > 0) await router.connect(others, { replace: false });
    break;
  } catch {
    await sleep(PAUSE_MS);
  }
}

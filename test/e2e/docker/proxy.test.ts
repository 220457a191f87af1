/**
 * Tests the Docker API proxy in front of a real daemon, using the Docker CLI and the Python SDK.
 *
 *   docker, python3-docker ── proxy ── dockerd ── events ── [h1] router
 *
 * @suite release
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { removeNetworks } from '../../../docker/remove-networks.js';
import { sendContainerEngineRequest } from '../../../workloads/registry/container-engine-api.js';
import { e2e } from '../../support/e2e.js';
import { DockerHost, IMAGE } from '../../support/lab/docker.js';
import type { Host } from '../../support/lab/host.js';
import { switchedHosts } from '../../support/lab/topologies.js';
import { run, runOk } from '../../support/shell.js';
import { waitFor } from '../../support/wait.js';

const SOON_MS = 20_000;

/** Python script that exercises the proxy through the Docker SDK, and prints "ok" on success. */
const PYTHON = `
import docker, io, sys, tarfile
client = docker.DockerClient(base_url=sys.argv[1], timeout=300)
image = sys.argv[2]
assert client.containers.run(image, 'echo hello', remove=True) == b'hello\\n'
box = client.containers.run(image, 'sleep 1000', detach=True, name='box')
assert box.exec_run('ip link show ethwe').exit_code == 0
assert box.exec_run('echo inside').output == b'inside\\n'
data = io.BytesIO()
with tarfile.open(fileobj=data, mode='w') as archive:
    info = tarfile.TarInfo('note')
    info.size = 4
    archive.addfile(info, io.BytesIO(b'text'))
assert box.put_archive('/', data.getvalue())
assert b'text' in b''.join(box.get_archive('/note')[0])
assert 'memory_stats' in box.stats(stream=False)
box.update(cpu_shares=512)
socket = box.exec_run('cat', stdin=True, socket=True).output
socket._sock.sendall(b'typed\\n')
assert b'typed' in socket.read(64)
box.restart(timeout=0)
spoken = client.containers.create(image, 'echo spoken')
heard = spoken.attach(stream=True)
spoken.start()
assert b''.join(heard) == b'spoken\\n'
spoken.wait()
assert spoken.logs() == b'spoken\\n'
spoken.remove()
recipe = f'FROM {image}\\nRUN echo built > /made\\n'.encode()
built, _ = client.images.build(fileobj=io.BytesIO(recipe), rm=True)
assert client.containers.run(built, 'cat /made', remove=True) == b'built\\n'
events = client.events(decode=True)
box.remove(force=True)
assert next(events)['Type'] in ('container', 'network')
events.close()
print('ok')
`;

e2e(
  'the Docker API proxy attaches containers to the overlay before their entrypoint runs',
  ['tar'],
  async (lab, t) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    await DockerHost.with(
      t,
      host,
      async (docker) => {
        const range = [
          '--ipalloc-range',
          '10.36.0.0/16',
          '--ipalloc-default-subnet',
          '10.36.0.0/21',
        ];
        const listen = ['--proxy', '-H', `unix://${join(host.folder, 'proxy.sock')}`];
        const args = [...range, '--resolv-conf=', ...docker.routerArgs, ...listen];
        await host.startRouter({ args });
        await waitFor('the Docker network weave', SOON_MS, async () => {
          return (await docker.docker('network', 'inspect', 'weave')).code === 0;
        });
        const variables = await host.weaveOk('env');
        const [, address = ''] =
          /^export DOCKER_HOST=(\S+) ORIG_DOCKER_HOST=\n$/.exec(variables) ?? [];
        const client = (...words: string[]) =>
          run(['docker', ...words], { env: { DOCKER_HOST: address }, timeoutMs: 60_000 });
        const addressesIn = async (...options: string[]): Promise<string[]> => {
          const command = ['run', '--rm', ...options, IMAGE, 'ip', '-o', '-4', 'addr', 'show'];
          const { stdout } = await client(...command);
          return [...stdout.matchAll(/ethwe +inet ([\d./]+)/g)].map(([, cidr]) => cidr as string);
        };
        assert.deepEqual(await addressesIn(), ['10.36.0.1/21']);
        assert.deepEqual(await addressesIn('-e', 'WEAVE_CIDR=10.2.1.4/24'), ['10.2.1.4/24']);
        assert.deepEqual(await addressesIn('-e', 'WEAVE_CIDR=none'), []);
        // Many hosts run `docker system prune` nightly, which deletes unused networks.
        await docker.ok('network', 'prune', '--force');
        await waitFor('the Docker network weave to work again', SOON_MS, async () => {
          return (await docker.docker('run', '--rm', '--net=weave', IMAGE, 'true')).code === 0;
        });
        // `hostname -i` must return the overlay address, because applications advertise it to their
        // peers.
        const announced = await client('run', '--rm', '--name=own', IMAGE, 'hostname', '-i');
        assert.match(announced.stdout, /^10\.36\.0\.\d+\n$/);
        const wrong = await client('run', '--rm', '-e', 'WEAVE_CIDR=10.2.1.4', IMAGE, 'true');
        assert.match(wrong.stderr, /invalid CIDR address: 10\.2\.1\.4/);
        const missing = await client('run', '--rm', IMAGE, 'foo');
        assert.match(missing.stderr, /exec: "foo": executable file not found in \$PATH/);

        const typed = ['docker', 'run', '--rm', '-i', IMAGE, 'cat'];
        const echoed = await run(typed, { env: { DOCKER_HOST: address }, input: 'typed' });
        assert.equal(echoed.stdout, 'typed');
        if ((await run(['python3', '-c', 'import docker'])).code !== 0) return;
        const library = ['python3', '-c', PYTHON, address.replace('unix://', 'unix:/'), IMAGE];
        assert.equal(await runOk(library, { timeoutMs: 120_000 }), 'ok\n');
      },
      { hasBridge: true },
    );
  },
);

e2e(
  'containers from the Docker API proxy never run unattached, and follow the options of the router',
  ['tar'],
  async (lab, t) => {
    const [host] = switchedHosts(lab, 1).hosts as [Host];
    const scenario = async (docker: DockerHost): Promise<void> => {
      const address = `unix://${join(host.folder, 'proxy.sock')}`;
      const client = (...args: string[]) =>
        runOk(['docker', '-H', address, ...args], { timeoutMs: 60_000 });
      const launch = async (range: string, ...options: string[]): Promise<void> => {
        const common = ['--resolv-conf=', ...docker.routerArgs, '--proxy', '-H', address];
        await host.startRouter({ args: [`--ipalloc-range=${range}`, ...common, ...options] });
        await waitFor(`a Docker network for ${range}`, SOON_MS, async () =>
          (await docker.docker('network', 'inspect', 'weave')).stdout.includes(range),
        );
      };
      const show = [IMAGE, 'sh', '-c', 'ip route; cat /etc/resolv.conf /etc/hosts'];

      await launch('10.37.0.0/16');
      const defaults = await client('run', '--name=old', '--user=1000', ...show);
      for (const line of [/224.0.0.0\/4 dev ethwe /, /search weave.local/, /^10\.37\S+\told/m])
        assert.match(defaults, line);
      // An address outside the range does not prevent a change of the range.
      await client('run', '-e', 'WEAVE_CIDR=10.2.1.1/24', IMAGE, 'true');
      // The range can change only after the exited container's address has been released.
      await host.api(
        'DELETE',
        `/ip/${(await docker.ok('inspect', '-f', '{{.Id}}', 'old')).trim()}`,
      );
      await host.stopRouter();
      await launch('10.36.0.0/16');

      await client(
        'run',
        '-d',
        '--name=web',
        '-e',
        'WEAVE_CIDR=10.36.9.9/16',
        IMAGE,
        'sh',
        '-c',
        'echo ran; sleep 1000',
      );
      assert.match(await host.weaveOk('status', 'dns'), /web +10\.36\.9\.9/);
      assert.match(await client('start', '-a', 'old'), /10.36.0.0\/16 dev ethwe/);
      await assert.rejects(
        client('run', '--name=clash', '-e', 'WEAVE_CIDR=10.36.9.9/16', ...show),
        /failed to attach the container/,
      );
      assert.equal((await docker.ok('logs', 'clash')).trim(), '');

      // A copy of a proxied container must not wait for an interface that it will never get.
      const bind = await docker.ok('inspect', '-f', '{{index .HostConfig.Binds 0}}', 'web');
      const copied = ['--rm', '--entrypoint=/w/w', '-v', bind.trim(), '-e', 'WEAVE_CIDR=none'];
      assert.equal(await client('run', ...copied, IMAGE, 'echo', 'ran'), 'ran\n');

      // Clients of API versions before 1.24 can replace the HostConfig when they start a container.
      if (Number(await docker.ok('version', '-f', '{{.Server.MinAPIVersion}}')) < 1.24) {
        await client('create', '--name=replaced', IMAGE, 'true');
        const request = {
          method: 'POST',
          path: '/v1.23/containers/replaced/start',
          json: { NetworkMode: 'container:web' },
        } as const;
        await sendContainerEngineRequest(join(host.folder, 'proxy.sock'), request);
        assert.match(await docker.ok('inspect', 'replaced'), /no-wait:\/w/);
        assert.match(await docker.ok('wait', 'replaced'), /^0/);
      }

      const runs = async () => (await docker.ok('logs', 'web')).match(/ran/g)?.length;
      await host.stopRouter();
      await docker.ok('restart', '--time=0', 'web');
      await docker.ok('stop', 'web');
      assert.match(await docker.ok('wait', 'web'), /^143/, 'a waiting container obeys SIGTERM');
      await docker.ok('start', 'web');
      assert.equal(await runs(), 1);
      await launch(
        '10.36.0.0/16',
        '--without-dns',
        '--no-rewrite-hosts',
        '--no-multicast-route',
        '--rewrite-inspect',
      );
      await waitFor('the second run', SOON_MS, async () => (await runs()) === 2);

      assert.equal(
        await client('inspect', '-f', '{{.NetworkSettings.IPAddress}}', 'web'),
        '10.36.9.9\n',
      );
      assert.doesNotMatch(
        await client('run', '--rm', ...show),
        /224\.0|weave\.local|^10\.36\S+\t/m,
      );
      await client('run', '-d', '--name=nameless', IMAGE, 'sleep', '1000');
      assert.doesNotMatch(await host.weaveOk('status', 'dns'), /nameless/);

      await host.stopRouter();
      const plugin = docker.routerArgs.find((arg) => arg.endsWith('weavemesh.sock')) ?? '';
      assert.deepEqual(await removeNetworks([docker.socket], plugin), []);
      assert.doesNotMatch(await docker.ok('network', 'ls'), /weave/);
    };
    await DockerHost.with(t, host, scenario, { hasBridge: true });
  },
);

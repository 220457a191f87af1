/** Hosts with Docker, on which tests type the commands of docs/docker.md and examples/. */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import type { Problem } from '../../../lib/core/problem.ts';
import { installFromCondaForge } from '../conda-forge.ts';
import { projectRoot } from '../vectors.ts';
import { waitFor } from '../wait.ts';
import { requireDocker } from './docker.ts';
import type { Lab } from './lab.ts';
import { packStandInImages, type StandInImage } from './stand-in-images.ts';
import { switchedHosts } from './topologies.ts';
import { NEAR } from './underlay.ts';
import { WholeHost } from './whole-host.ts';

const SOON_MS = 20_000;

/** Returns the commands of each block that an example's README marks as tested by its test file. */
export function readGuideCommands(testName: string): { index: number; command: string }[][] {
  const guide = readFileSync(join(projectRoot, 'examples', testName, 'README.md'), 'utf8');
  return [...guide.matchAll(/^<!-- tested: (\S+) -->\n```text\n(.*?)^```/gms)]
    .filter(([, file]) => file === `test/e2e/docker/${testName}.test.ts`)
    .map(([, , block = '']) =>
      [...block.matchAll(/^host(\d)# (.*)/gm)].map(([, host, command = '']) => ({
        index: Number(host) - 1,
        command,
      })),
    );
}

/** Returns the path of Docker Compose, or skips the test and returns null. */
export function requireCompose(t: TestContext, version = '5'): string | null {
  if (!requireDocker(t)) return null;
  const [folder] = installFromCondaForge(`compose-${version}`, [`docker-compose=${version}`]);
  if (folder !== undefined) return join(folder, 'docker-compose');
  t.skip('needs micromamba, to install Docker Compose');
  return null;
}

/**
 * Boots hosts at 192.0.2.1 and the following addresses, and starts Docker on them.
 * @param settings The contents of each host's `daemon.json`.
 */
export async function bootDockerHosts(lab: Lab, count: number, settings: readonly object[] = []) {
  const { hosts, switchNetns } = switchedHosts(lab, count, {
    network: { ...NEAR, ipv4: '192.0.2.' },
    underlay: '4',
  });
  const boots = hosts.map(async (host, index) => {
    const machine = await WholeHost.boot(host, {});
    if (settings[index] !== undefined) {
      mkdirSync(machine.pathOf('/etc/docker'), { recursive: true });
      writeFileSync(machine.pathOf('/etc/docker/daemon.json'), JSON.stringify(settings[index]));
    }
    await machine.startDocker();
    return machine;
  });
  return { machines: await Promise.all(boots), labHosts: hosts, switchNetns };
}

/** Installs the Compose plugin, and stand-ins for the named images of Docker Hub. */
export async function installCompose(
  host: WholeHost,
  compose: string,
  images: readonly StandInImage[],
): Promise<void> {
  const imports = packStandInImages(host.pathOf('/tmp'), images);
  await host.ok(`set -e; cd /tmp; ${imports.join('\n')}
    rm -f *.tar
    mkdir -p /root/.docker/cli-plugins
    ln -sf ${compose} /root/.docker/cli-plugins/`);
}

export type ProjectShell = (script: string) => Promise<string>;

/** Writes a project's files, and returns a shell in its directory. */
export function createProject(
  host: WholeHost,
  name: string,
  files: Record<string, string>,
): ProjectShell {
  mkdirSync(host.pathOf(`/root/${name}`));
  for (const [file, text] of Object.entries(files))
    writeFileSync(host.pathOf(`/root/${name}/${file}`), text);
  return (script) => host.ok(`set -e; cd /root/${name}; ${script}`);
}

/** Runs `weave compose`, pastes the command that it prints, and returns its output. */
export async function move(shell: ProjectShell, args = ''): Promise<string> {
  const output = await shell(`weave compose ${args} 2>&1`);
  await shell(/^ {2}(docker .*)/m.exec(output)?.[1] ?? assert.fail(output));
  return output;
}

/**
 * Launches a network on the first host, and joins the others to it as workers with these grants.
 */
export async function connectHosts(
  [first, ...others]: readonly WholeHost[],
  grants = ['network:*'],
): Promise<void> {
  assert.ok(first);
  await first.ok('weave launch');
  for (const host of others) {
    const [token] = /weave-[\w-]{54,}/.exec(await first.ok('weave join-token')) ?? [];
    const name = await host.ok(`echo ${token} | weave join 192.0.2.1 >&2; hostname`);
    for (const subject of grants) await first.ok(`weave grant ${name.trim()} '${subject}'`);
  }
}

/** Boots a host, and starts the router before Docker, as the systemd unit does. */
export async function powerOn(host: WholeHost): Promise<void> {
  await host.powerOn();
  await host.ok('mkdir -p /run/docker/plugins; weave launch');
  await host.startDocker();
}

export const inspect = async (host: WholeHost, container: string, field: string): Promise<string> =>
  (await host.ok(`docker inspect -f '{{${field}}}' ${container}`)).trim();

export async function problemsOn(host: WholeHost): Promise<Problem[]> {
  const output = await host.ok('weave doctor --output=json || true');
  return (JSON.parse(output) as { problems: Problem[] }).problems;
}

export async function waitNoProblems(hosts: readonly WholeHost[]): Promise<void> {
  const waits = hosts.map((host) =>
    waitFor('weave doctor to find no problems', SOON_MS, async () => {
      assert.deepEqual(await problemsOn(host), []);
      return true;
    }),
  );
  await Promise.all(waits);
}

export function printLogs(t: TestContext, hosts: readonly WholeHost[]): void {
  for (const [index, host] of hosts.entries()) {
    for (const log of ['/var/log/weave.log', '/var/log/dockerd.log']) {
      if (!existsSync(host.pathOf(log))) continue;
      const lines = readFileSync(host.pathOf(log), 'utf8').split('\n').slice(-30);
      t.diagnostic(`--- host${index + 1} ${log}\n${lines.join('\n')}`);
    }
  }
}

/** Removes all containers, whose cgroups would otherwise remain on the test machine. */
export async function removeContainers(hosts: readonly WholeHost[]): Promise<void> {
  await Promise.all(hosts.map((host) => host.ok('docker ps -aq | xargs -r docker rm -f')));
}

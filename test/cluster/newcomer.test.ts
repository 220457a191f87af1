/**
 * Checks that a misconfigured router pod never disrupts a running cluster. Each DaemonSet and chart
 * setting is rolled out with an invalid value and then reverted. A full run takes almost an hour;
 * use `WRONG_SETTINGS=image,HOSTNAME` to select settings.
 *
 *   br0 ┬─ node-1
 *       ├─ node-2   the controller chooses which node gets the new pod first
 *       └─ node-3
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { CHART, Cluster } from '../support/cluster/cluster.ts';
import { findProgram, requirePrograms } from '../support/cluster/programs.ts';
import { rollOutInvalidSetting } from '../support/cluster/wrong-rollout.ts';
import {
  type Misconfiguration,
  type PodSpec,
  WRONG_SETTINGS,
  type WrongSetting,
} from '../support/cluster/wrong-settings.ts';
import { Lab } from '../support/lab/lab.ts';
import { requireTun } from '../support/requirements.ts';

const chosen = process.env['WRONG_SETTINGS']?.split(',') ?? Object.keys(WRONG_SETTINGS);
const settingOf = (name: string): WrongSetting =>
  WRONG_SETTINGS[name] ?? assert.fail(`unknown setting: ${name}`);

let lab: Lab | null = null;
let cluster: Cluster | null = null;
after(() => lab?.close());

function rollsOut(name: string, setting: Misconfiguration): void {
  test(`rolling out an invalid ${name} setting does not disrupt the cluster`, async (t) => {
    const programs = requirePrograms(t);
    if (programs === null || !requireTun(t)) return;
    if (findProgram('helm') === null) return t.skip('requires helm');
    lab ??= new Lab();
    const activeLab = lab;
    await activeLab.withLogsOnFailure(t, async () => {
      if (cluster === null) {
        cluster = await Cluster.start(activeLab, programs, { nodes: 3, smallDisks: true });
        await cluster.helmOk('install', CHART, '--set', 'env.EXTRA_ARGS=--cipher=aes-256-gcm');
        await cluster.waitRollout();
      }
      const { reached, quietMs, pauseMs, reason } = await rollOutInvalidSetting(cluster, setting);
      t.diagnostic(`| ${name} | ${reached.length} | ${quietMs} | ${pauseMs} | ${reason} |`);
    });
  });
}

// Non-fatal mistakes roll out to every node, which takes minutes, so test them in batches.
const changes = new Map<string, (spec: PodSpec) => void>();
const values = new Map<string, readonly string[]>();
for (const name of chosen) {
  const setting = settingOf(name);
  // A string is the reason why the setting has no invalid value to roll out.
  if (typeof setting === 'string') continue;
  if (!setting.rolls) rollsOut(name, setting);
  else if (setting.change) changes.set(name, setting.change);
  else values.set(name, setting.values ?? []);
}
if (values.size > 0) {
  rollsOut([...values.keys()].join(', '), { values: [...values.values()].flat(), rolls: true });
}
if (changes.size > 0) {
  const change = (spec: PodSpec): void => {
    for (const applyChange of changes.values()) applyChange(spec);
  };
  rollsOut([...changes.keys()].join(', '), { change, rolls: true });
}

/** Compares an admin's view of the members, their address space and its tokens with the model. */

import { isDeepStrictEqual } from 'node:util';
import {
  type Host,
  isWhole,
  type Model,
  mayHaveExpired,
  members,
  runningMembers,
} from './model.ts';
import { parseJsonOutput } from './problem-codes.ts';
import type { Random } from './random.ts';
import type { Sandbox } from './sandbox.ts';
import { type Check, violation } from './violation.ts';

/**
 * The most address space that a worker may own. It uses a handful of addresses and needs one block
 * of 256, but it may inherit the blocks of hosts that leave.
 */
const MAX_WORKER_ADDRESSES = 2048;

/** The parts of `weave report` that are checked. */
interface Report {
  readonly WeaveNet: {
    readonly members: {
      readonly hosts: readonly { peer: string; nickname: string; hasLeft: boolean }[];
    };
    readonly ipam: { readonly owners: readonly { peer: string; addresses: number }[] };
  };
}

function checkMembers(sandbox: Sandbox, model: Model, admin: Host): Check {
  return async () => {
    const { code, output } = await sandbox.query(admin.id, 'report');
    if (code !== 0) return [violation('no-report', admin.id, output)];
    const { members: reported, ipam } = (parseJsonOutput(output) as Report).WeaveNet;
    const listed = reported.hosts.filter(({ hasLeft }) => !hasLeft);
    const names = listed.map(({ nickname }) => nickname).sort();
    const expected = members(model)
      .filter((host) => names.includes(host.name) || !mayHaveExpired(model, host))
      .map(({ name }) => name);
    if (!isDeepStrictEqual(names, expected.sort())) {
      return [violation('wrong-members', admin.id, `lists [${names}] instead of [${expected}]`)];
    }
    return ipam.owners.flatMap(({ peer, addresses }) => {
      const name = listed.find((host) => host.peer === peer)?.nickname;
      const owner = members(model).find((host) => host.name === name);
      const detail = `${name ?? peer} owns ${addresses} addresses`;
      if (owner === undefined) {
        // During an outage, the ranges of an expired host may wait for a quorum of the admins.
        const mayWait = members(model).some((host) => mayHaveExpired(model, host));
        return mayWait ? [] : violation('range-not-released', admin.id, detail);
      }
      const isBounded = owner.mayOwnLargeRange || addresses <= MAX_WORKER_ADDRESSES;
      return isBounded ? [] : violation('range-too-large', admin.id, detail);
    });
  };
}

function checkTokens(sandbox: Sandbox, model: Model, admin: Host): Check[] {
  const tokens = model.tokens.filter(({ issuer }) => issuer === admin.id);
  if (tokens.length === 0 || !isWhole(model)) return [];
  const check: Check = async () => {
    const { output } = await sandbox.query(admin.id, 'join-token list');
    const isCorrect = async ({ id, isValid }: (typeof tokens)[number]): Promise<boolean> => {
      const issued = JSON.parse((await sandbox.run(`cat $LAB/${id}.json`)).output) as {
        id: string;
      };
      return new RegExp(`^${issued.id} .* valid `, 'm').test(output) === isValid;
    };
    const states = tokens.map(({ id, isValid }) => `${id} is ${isValid ? 'valid' : 'revoked'}`);
    return (await Promise.all(tokens.map(isCorrect))).every(Boolean)
      ? []
      : [violation('wrong-token-state', admin.id, `${states.join(', ')}\n${output}`)];
  };
  return [check];
}

/** Returns the checks for one admin, or for all of them during a partition. */
export function listMembershipChecks(sandbox: Sandbox, model: Model, random: Random): Check[] {
  const admins = runningMembers(model).filter(({ role }) => role === 'admin');
  const sample = model.cuts.length > 0 || admins.length === 0 ? admins : [random.pick(admins)];
  return sample.flatMap((admin) => [
    checkMembers(sandbox, model, admin),
    ...checkTokens(sandbox, model, admin),
  ]);
}

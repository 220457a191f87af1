/** `weave grant` lets a worker run a protected name or a Docker network, or withdraws that. */
import { GrantEndpoints } from '../../lib/api/allow-and-route-endpoints.ts';
import { flag, list, required } from '../argument-types.ts';
import { defineChangeCommand } from '../command-interface.ts';
import { fetchReportAfterChange } from './allow.ts';

export const grant = defineChangeCommand({
  command: 'grant <HOST> <NAME..>',
  describe: 'let a worker run a protected name or a Docker network',
  builder: (yargs) =>
    yargs
      .positional(
        'HOST',
        required("the worker's nickname or peer name, or token:ID for all workers of a join token"),
      )
      .positional('NAME', list('a DNS name, or network:NAME; a final * matches any text'))
      .option('remove', flag('withdraw the grants, which ends their connections')),
  resultFields: ['subjects'],
  async handler({ context, HOST: host, NAME: names, remove }) {
    const request = { host, subjects: names, action: remove ? 'remove' : 'add' } as const;
    const { changed: subjects } = await context.router.call(GrantEndpoints.change, request);
    const changed = subjects.length > 0;
    await fetchReportAfterChange({ isSigned: true, changed }, context);
    const state = remove ? 'may no longer' : `may ${changed ? 'now' : 'already'}`;
    return { changed, text: `${host} ${state} run ${names.join(', ')}.\n`, fields: { subjects } };
  },
});

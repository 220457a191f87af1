/**
 * Reports steps of the system clock, including the one at the end of a suspension. Gradual
 * corrections are not steps. Source: timerfd_create(2), `TFD_TIMER_CANCEL_ON_SET`.
 */
import { checkSyscall, declareCFunction, libc, type Pointer } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import { watchReadable } from './watch-readable.ts';

const CLOCK_REALTIME = 0;
const TFD_NONBLOCK = 0o4000;
const TFD_CLOEXEC = 0o2000000;
const TFD_TIMER_ABSTIME = 1;
const TFD_TIMER_CANCEL_ON_SET = 2;
/** The size of `struct itimerspec`, and the offset of `it_value.tv_sec` in it. */
const SETTING = { bytes: 32, expirySeconds: 16 } as const;
/** A Unix time in the year 2242, so that the timer does not expire. */
const NEVER_SECONDS = 2 ** 33;

const createTimer = declareCFunction<(clock: number, flags: number) => number>(
  'int timerfd_create(int, int)',
);
const setTimer = declareCFunction<
  (fd: number, flags: number, setting: Pointer, previous: Pointer) => number
>('int timerfd_settime(int, int, void*, void*)');

/**
 * Calls `onStep` after each step, but at most once per `pauseMs`.
 * @returns A function that ends the watch.
 * @throws {SysError} If the timer cannot be created.
 */
export function watchClockSteps(pauseMs: number, onStep: () => void): () => void {
  using stack = new DisposableStack();
  const fd = createTimer(CLOCK_REALTIME, TFD_NONBLOCK | TFD_CLOEXEC);
  stack.adopt(checkSyscall(fd, 'timerfd_create'), libc.close);
  const memory = new NativeMemory(SETTING.bytes);
  memory.setWord(SETTING.expirySeconds, NEVER_SECONDS);
  const flags = TFD_TIMER_ABSTIME | TFD_TIMER_CANCEL_ON_SET;
  checkSyscall(setTimer(fd, flags, memory.bytes, null), 'timerfd_settime');
  const onReadable = (): void => {
    // The read fails with ECANCELED, and makes the timer wait for the next step.
    memory.read(fd, 0, 8);
    onStep();
  };
  stack.defer(watchReadable(fd, pauseMs, onReadable));
  const resources = stack.move();
  return () => resources.dispose();
}

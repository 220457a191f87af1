/*
 * `/w/w`, the entry point of containers that are created through the API proxy. It waits until the
 * router has marked the container's interface as ready, and then executes its arguments. If WAITS
 * is 0, it executes them immediately.
 *
 * An image may contain neither a shell nor a C library, so the program is static. It takes only
 * constants and types from the C library's headers, and makes its own system calls.
 * Source: netdevice(7), sigtimedwait(2), execvp(3), syscall(2).
 */
#include <errno.h>
#include <limits.h>
#include <net/if.h>
#include <signal.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>

/* These two must match host/linux/interface-names.ts. */
#define INTERFACE_NAME "ethwe"
#define READY_FLAG IFF_NOTRAILERS

#define POLL_INTERVAL_MS 20
#define NOTICE_AFTER_MS 10000
#define STDERR 2

/* `_start` passes the initial stack to `start`. `sys` returns a negative errno on failure. */
#if defined(__x86_64__)
__asm__(".text\n.globl _start\n_start: mov %rsp, %rdi\ncall start");

static long sys(long number, long a, long b, long c, long d) {
  register long r10 __asm__("r10") = d;
  __asm__ volatile("syscall" : "+a"(number) : "D"(a), "S"(b), "d"(c), "r"(r10)
                   : "rcx", "r11", "memory");
  return number;
}
#elif defined(__aarch64__)
__asm__(".text\n.globl _start\n_start: mov x0, sp\nbl start");

static long sys(long number, long a, long b, long c, long d) {
  register long x8 __asm__("x8") = number, x0 __asm__("x0") = a, x1 __asm__("x1") = b,
                x2 __asm__("x2") = c, x3 __asm__("x3") = d;
  __asm__ volatile("svc 0" : "+r"(x0) : "r"(x8), "r"(x1), "r"(x2), "r"(x3) : "memory");
  return x0;
}
#endif

/* Returns the length of `text` up to the first `delimiter`, or up to its end. */
static long span(const char *text, char delimiter) {
  long length = 0;
  while (text[length] != '\0' && text[length] != delimiter) length++;
  return length;
}

static void print(const char *text) { sys(SYS_write, STDERR, (long)text, span(text, '\0'), 0); }

static _Noreturn void quit(long code) {
  for (;;) sys(SYS_exit, code, 0, 0, 0);
}

static _Noreturn void fail(const char *command, const char *reason, long code) {
  print("exec: \"");
  print(command);
  print("\": ");
  print(reason);
  print("\n");
  quit(code);
}

static void wait_for_interface(void) {
  static struct ifreq request = {.ifr_name = INTERFACE_NAME};
  static const struct timespec interval = {.tv_nsec = POLL_INTERVAL_MS * 1000000};
  /* The kernel discards unhandled signals for PID 1 unless they are blocked. Block them and wait
   * for them, so that `docker stop` works promptly. */
  unsigned long signals = 1 << (SIGINT - 1) | 1 << (SIGTERM - 1), previous = 0;
  sys(SYS_rt_sigprocmask, SIG_BLOCK, (long)&signals, (long)&previous, sizeof signals);
  long fd = sys(SYS_socket, AF_INET, SOCK_DGRAM | SOCK_CLOEXEC, 0, 0);
  for (long polls = 1;; polls++) {
    /* While the interface does not exist, the call fails and the flags remain zero. */
    sys(SYS_ioctl, fd, SIOCGIFFLAGS, (long)&request, 0);
    if (request.ifr_flags & READY_FLAG) break;
    long received = sys(SYS_rt_sigtimedwait, (long)&signals, 0, (long)&interval, sizeof signals);
    if (received > 0) quit(128 + received);
    if (polls == NOTICE_AFTER_MS / POLL_INTERVAL_MS)
      print("Weave Net: waiting for the router to attach this container; run \"weave status\" on the host\n");
  }
  sys(SYS_rt_sigprocmask, SIG_SETMASK, (long)&previous, 0, sizeof previous);
}

static const char *find_search_path(char **envp) {
  for (; *envp; envp++) {
    const char *rest = *envp, *prefix = "PATH=";
    while (*prefix != '\0' && *rest == *prefix) rest++, prefix++;
    if (*prefix == '\0') return rest;
  }
  return "/usr/bin:/bin";
}

/* Executes the command in a directory, whose name has `length` bytes. Returns the errno. */
static long execute_in(const char *directory, long length, char **argv, char **envp) {
  static char file[PATH_MAX];
  if (length + 1 + span(argv[0], '\0') >= PATH_MAX) return ENAMETOOLONG;
  char *end = file;
  for (long at = 0; at < length; at++) *end++ = directory[at];
  /* An empty name means the working directory. */
  if (length > 0) *end++ = '/';
  for (const char *name = argv[0]; *name != '\0'; name++) *end++ = *name;
  *end = '\0';
  return -sys(SYS_execve, (long)file, (long)argv, (long)envp, 0);
}

/* Executes the command from PATH. Returns the errno if it exists but cannot be executed. */
static long execute_from_path(char **argv, char **envp) {
  for (const char *path = find_search_path(envp);; path++) {
    long length = span(path, ':');
    long error = execute_in(path, length, argv, envp);
    if (error != ENOENT && error != ENOTDIR && error != EACCES) return error;
    path += length;
    if (*path == '\0') fail(argv[0], "executable file not found in $PATH", 127);
  }
}

/* The stack holds argc, this program's name, its arguments, NULL, the environment and NULL. */
_Noreturn void start(long *stack) {
  char **argv = (char **)stack + 2, **envp = argv + stack[0];
  if (WAITS) wait_for_interface();
  if (stack[0] < 2) {
    print("No command specified\n");
    quit(127);
  }
  const char *command = argv[0];
  int has_slash = command[span(command, '/')] == '/';
  long error = has_slash ? execute_in("", 0, argv, envp) : execute_from_path(argv, envp);
  /* The exit codes are the same as those of `docker run`. */
  if (error == ENOENT) fail(command, "no such file or directory", 127);
  if (error == EACCES) fail(command, "permission denied", 126);
  fail(command, "cannot execute the file; check its format and architecture", 126);
}

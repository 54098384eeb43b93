// A load generator on Qpid Proton C for B1 to B4. It takes the arguments and orders of `packhorse bench --control`
// and prints the same counts and confirm latencies. The consumer checks the length and order of all messages.

#include <getopt.h>
#include <poll.h>
#include <proton/engine.h>
#include <proton/message.h>
#include <proton/proactor.h>
#include <proton/sasl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { MAX_LINKS = 1024, MAX_BYTES = 1 << 22, TICK_MS = 10, TIMEOUT_SECONDS = 60, MAX_LATENCY_US = 1000000 };

// The last bytes of each body.
typedef struct {
  long producer, sequence;
} Stamp;

static struct {
  const char *address, *user, *password, *queues[MAX_LINKS];
  int queue_count, producers, consumers, window, credit, size;
  double warmup, time, cooldown, rate;
  bool is_producer;
} options;

static struct {
  // Times are in monotonic seconds.
  double now, start, last_progress;
  long sent, total, counted, expected, reordered, corrupt, refused;
  // The next sequence number of each producer.
  long next[MAX_LINKS];
  pn_connection_t *connections[MAX_LINKS];
  int links, attached;
  char message[MAX_BYTES];
  size_t message_bytes;
} run = {.expected = -1};

// How many counted confirms took each number of microseconds. The last element includes the slower ones.
static long latencies[MAX_LATENCY_US + 1];

static void fail(const char *what) {
  fprintf(stderr, "proton-load: %s\n", what ? what : "the connection has ended");
  exit(2);
}

static void parse(int argc, char **argv) {
  static const struct option known[] = {
      {"amqp", 1, 0, 'a'},   {"user", 1, 0, 'u'},        {"password", 1, 0, 'p'},  {"queue", 1, 0, 'q'},
      {"role", 1, 0, 'r'},   {"connections", 1, 0, 'P'}, {"consumers", 1, 0, 'C'}, {"window", 1, 0, 'w'},
      {"credit", 1, 0, 'c'}, {"size", 1, 0, 's'},        {"warmup", 1, 0, 'W'},    {"time", 1, 0, 't'},
      {"cooldown", 1, 0, 'D'}, {"rate", 1, 0, 'R'},
      {"run", 1, 0, 0}, {"json", 0, 0, 0}, {"quiet", 0, 0, 0}, {"control", 0, 0, 0}, {0}};
  for (int option; (option = getopt_long(argc, argv, "", known, NULL)) != -1;) {
    switch (option) {
    case 'a': options.address = optarg; break;
    case 'u': options.user = optarg; break;
    case 'p': options.password = optarg; break;
    case 'q': options.queues[options.queue_count++ % MAX_LINKS] = optarg; break;
    case 'r': options.is_producer = strcmp(optarg, "producer") == 0; break;
    case 'P': options.producers = atoi(optarg); break;
    case 'C': options.consumers = atoi(optarg); break;
    case 'w': options.window = atoi(optarg); break;
    case 'c': options.credit = atoi(optarg); break;
    case 's': options.size = atoi(optarg); break;
    case 'W': options.warmup = atof(optarg); break;
    case 't': options.time = atof(optarg); break;
    case 'D': options.cooldown = atof(optarg); break;
    case 'R': options.rate = atof(optarg); break;
    case '?': exit(2);
    }
  }
  run.links = options.is_producer ? options.producers : options.consumers;
  if (!options.address || !options.queue_count) fail("--amqp and --queue are required");
  if (options.producers > MAX_LINKS || options.consumers > MAX_LINKS) fail("at most 1024 connections are supported");
  if (options.rate > 0 && options.producers != 1) fail("--rate needs exactly one connection");
  if (options.size < (int)sizeof(Stamp) || options.size > MAX_BYTES / 2) fail("--size must be from 16 to 2097152");
}

static void encode_message(void) {
  pn_message_t *message = pn_message();
  pn_message_set_durable(message, true);
  pn_message_set_inferred(message, true);
  pn_data_put_binary(pn_message_body(message), pn_bytes(options.size, run.message));
  run.message_bytes = MAX_BYTES;
  if (pn_message_encode(message, run.message, &run.message_bytes)) fail("cannot encode the message");
  pn_message_free(message);
}

static void open_link(pn_proactor_t *proactor, int index) {
  char name[32];
  snprintf(name, sizeof name, "%s-%d", options.is_producer ? "producer" : "consumer", index);
  pn_connection_t *connection = run.connections[index] = pn_connection();
  pn_connection_set_container(connection, name);
  if (options.user) pn_connection_set_user(connection, options.user);
  if (options.password) pn_connection_set_password(connection, options.password);
  pn_session_t *session = pn_session(connection);
  pn_session_open(session);
  pn_link_t *link = options.is_producer ? pn_sender(session, name) : pn_receiver(session, name);
  pn_terminus_t *queue = options.is_producer ? pn_link_target(link) : pn_link_source(link);
  pn_terminus_set_address(queue, options.queues[index % options.queue_count]);
  pn_link_set_snd_settle_mode(link, PN_SND_UNSETTLED);
  pn_link_set_context(link, &run.next[index]);
  pn_link_open(link);
  pn_transport_t *transport = pn_transport();
  pn_sasl_allowed_mechs(pn_sasl(transport), options.user ? "PLAIN" : "ANONYMOUS");
  pn_sasl_set_allow_insecure_mechs(pn_sasl(transport), true);
  pn_proactor_connect2(proactor, connection, transport, options.address);
}

static bool time_is_up(void) {
  return run.start > 0 && run.now >= run.start + options.warmup + options.time + options.cooldown;
}

// Fills a sender's window, or renews a receiver's credit when half is used.
static void pump(pn_link_t *link) {
  if (run.start == 0) return;
  if (!options.is_producer) {
    if (pn_link_credit(link) <= options.credit / 2) pn_link_flow(link, options.credit - pn_link_credit(link));
    return;
  }
  long *next = pn_link_get_context(link);
  for (; !time_is_up() && pn_link_credit(link) > 0 && pn_link_unsettled(link) < options.window; run.sent++) {
    double due = options.rate > 0 ? run.start + run.sent / options.rate : run.now;
    if (due > run.now) return;
    Stamp stamp = {next - run.next, (*next)++};
    memcpy(run.message + run.message_bytes - sizeof stamp, &stamp, sizeof stamp);
    pn_delivery_t *delivery = pn_delivery(link, pn_dtag((const char *)&stamp.sequence, sizeof stamp.sequence));
    pn_delivery_set_context(delivery, (void *)(intptr_t)(due * 1e6));
    pn_link_send(link, run.message, run.message_bytes);
    pn_link_advance(link);
  }
}

static void check_message(pn_link_t *link) {
  Stamp stamp = {-1, 0};
  ssize_t length = pn_link_recv(link, run.message, MAX_BYTES);
  if (length >= options.size) memcpy(&stamp, run.message + length - sizeof stamp, sizeof stamp);
  if (stamp.producer < 0 || stamp.producer >= options.producers) {
    run.corrupt++;
  } else {
    run.reordered += stamp.sequence != run.next[stamp.producer]++;
  }
}

static void on_delivery(pn_link_t *link, pn_delivery_t *delivery) {
  double elapsed = run.now - run.start - options.warmup;
  bool is_counted = elapsed >= 0 && elapsed < options.time;
  if (options.is_producer) {
    if (!pn_delivery_settled(delivery)) return;
    run.refused += pn_delivery_remote_state(delivery) != PN_ACCEPTED;
    long us = (long)(run.now * 1e6) - (intptr_t)pn_delivery_get_context(delivery);
    latencies[us < MAX_LATENCY_US ? us : MAX_LATENCY_US] += is_counted;
  } else {
    if (!pn_delivery_readable(delivery) || pn_delivery_partial(delivery)) return;
    check_message(link);
    pn_delivery_update(delivery, PN_ACCEPTED);
  }
  pn_delivery_settle(delivery);
  run.counted += is_counted;
  run.total++;
  run.last_progress = run.now;
  pump(link);
}

// Wakes the connection whenever a message is due. The proactor's own timer counts in whole milliseconds.
static void *pace(void *connection) {
  for (long number = 0; number < (options.warmup + options.time + options.cooldown) * options.rate; number++) {
    double due = run.start + number / options.rate;
    struct timespec at = {(time_t)due, (long)((due - (time_t)due) * 1e9)};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &at, NULL);
    pn_connection_wake(connection);
  }
  return NULL;
}

static long percentile_us(double share) {
  long us = 0;
  for (long seen = latencies[0]; options.is_producer && seen < share * run.counted;) seen += latencies[++us];
  return us;
}

static void follow_orders(void) {
  char line[64];
  for (struct pollfd input = {.fd = 0, .events = POLLIN}; poll(&input, 1, 0) > 0;) {
    if (!fgets(line, sizeof line, stdin)) fail("the driver has ended");
    if (sscanf(line, "start %lf", &run.start) == 1) {
      run.last_progress = run.start /= 1e9;
      for (int index = 0; index < run.links; index++) pn_connection_wake(run.connections[index]);
      pthread_t pacer;
      bool is_paced = options.is_producer && options.rate > 0;
      if (is_paced && pthread_create(&pacer, NULL, pace, run.connections[0])) fail("cannot start a thread");
    } else if (sscanf(line, "expect %ld", &run.expected) != 1) {
      printf("count %ld\n", run.total);
    }
  }
}

static void on_event(pn_proactor_t *proactor, pn_event_t *event) {
  switch (pn_event_type(event)) {
  case PN_DELIVERY: on_delivery(pn_event_link(event), pn_event_delivery(event)); break;
  case PN_LINK_FLOW: pump(pn_event_link(event)); break;
  case PN_CONNECTION_WAKE: pump(pn_link_head(pn_event_connection(event), 0)); break;
  case PN_LINK_REMOTE_OPEN:
    if (++run.attached == run.links) puts("ready");
    break;
  case PN_PROACTOR_TIMEOUT:
    follow_orders();
    if (run.start > 0 && run.now > run.last_progress + TIMEOUT_SECONDS) fail("messages or confirms are missing");
    pn_proactor_set_timeout(proactor, TICK_MS);
    break;
  case PN_LINK_REMOTE_CLOSE:
  case PN_CONNECTION_REMOTE_CLOSE:
  case PN_TRANSPORT_CLOSED:
    fail(pn_event_condition(event) ? pn_condition_get_description(pn_event_condition(event)) : NULL);
    break;
  default: break;
  }
}

int main(int argc, char **argv) {
  parse(argc, argv);
  encode_message();
  setbuf(stdin, NULL);
  setbuf(stdout, NULL);
  pn_proactor_t *proactor = pn_proactor();
  for (int index = 0; index < run.links; index++) open_link(proactor, index);
  pn_proactor_set_timeout(proactor, TICK_MS);
  while (options.is_producer ? !time_is_up() || run.total < run.sent : run.expected < 0 || run.total < run.expected) {
    pn_event_batch_t *batch = pn_proactor_wait(proactor);
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    run.now = now.tv_sec + now.tv_nsec / 1e9;
    for (pn_event_t *event; (event = pn_event_batch_next(batch));) on_event(proactor, event);
    pn_proactor_done(proactor, batch);
  }
  printf("{\"%s\": {\"total\": %ld, \"counted\": %ld, \"per_second\": %f, \"message_bytes\": %zu, "
         "\"confirm_us\": {\"count\": %ld, \"p50\": %ld, \"p99\": %ld, \"p99_9\": %ld}, "
         "\"violations\": {\"reordered\": %ld, \"corrupt\": %ld, \"refused\": %ld}}}\n",
         options.is_producer ? "producer" : "consumer", run.total, run.counted, run.counted / options.time,
         run.message_bytes, run.counted, percentile_us(0.5), percentile_us(0.99), percentile_us(0.999),
         run.reordered, run.corrupt, run.refused);
  return run.reordered + run.corrupt + run.refused > 0;
}

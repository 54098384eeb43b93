import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** A running producer or consumer: its settings, its business logic and its ledger. */
final class Instance {
    static final long RETRY_MS = 300;
    static final long POLL_MS = 50;

    /** Thrown by a listener that fails on purpose. */
    static final class PlannedFailure extends RuntimeException {
        PlannedFailure() {
            super("planned failure", null, false, false);
        }
    }

    private final Properties settings = new Properties();
    private final Set<Integer> failed = ConcurrentHashMap.newKeySet();
    private int next;

    Instance(Path file) throws IOException {
        try (var reader = Files.newBufferedReader(file)) {
            settings.load(reader);
        }
        next = number("first");
    }

    String text(String key) {
        return settings.getProperty(key);
    }

    int number(String key) {
        return Integer.parseInt(text(key));
    }

    List<String> list(String key) {
        return List.of(text(key).split(","));
    }

    boolean is(String key, String value) {
        return text(key).equals(value);
    }

    boolean flag(String key) {
        return is(key, "true");
    }

    boolean hasWork() {
        boolean hasSentAll = is("role", "producer") && next >= number("end");
        return !hasSentAll && Files.exists(Path.of(text("run_file")));
    }

    void awaitStop() {
        while (hasWork()) {
            sleep(POLL_MS);
        }
    }

    /** Returns the number of the next message. A failed send is never repeated under its number. */
    int beginSend() {
        sleep(number("pause_ms"));
        record("sending", next);
        return next++;
    }

    String destination(int message) {
        var destinations = list("destinations");
        return destinations.get(message % destinations.size());
    }

    String body(int message) {
        boolean isLarge = message % number("large_every") == 1;
        return message + " " + "0123456789".repeat(isLarge ? number("large_bytes") / 10 : 1);
    }

    /** Does the work that a message asks for, and returns its number. */
    int process(String body, boolean isRedelivered) {
        int message = Integer.parseInt(body.substring(0, body.indexOf(' ')));
        record(isRedelivered ? "redelivered" : "delivered", message);
        if (!body.equals(body(message))) {
            record("damaged", message);
        }

        if (!isRedelivered && list("failing").contains(String.valueOf(message)) && failed.add(message)) {
            record("threw", message);
            throw new PlannedFailure();
        }

        if (message % list("destinations").size() == 0 && Files.exists(Path.of(text("slow_file")))) {
            sleep(number("slow_ms"));
        }
        record("processed", message);
        return message;
    }

    void ready() {
        record("ready", text("name"));
    }

    void finish() {
        record("stopped", text("name"));
    }

    void report(Throwable error) {
        // A container hands a listener's own failure to the same handler as the broker's.
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof PlannedFailure) {
                return;
            }
        }

        String description = text("name") + ": " + error + ", caused by " + error.getCause();
        record("error", description.replace('\n', ' '));
    }

    void recordAll(String what, List<Integer> messages) {
        for (int message : messages) {
            record(what, message);
        }
    }

    void record(String what, Object subject) {
        String line = System.currentTimeMillis() + " " + what + " " + subject + "\n";
        try (var ledger = new FileOutputStream(text("ledger"), true)) {
            ledger.write(line.getBytes(StandardCharsets.UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    static void sleep(long milliseconds) {
        if (milliseconds == 0) {
            return;
        }
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException error) {
            Thread.currentThread().interrupt();
        }
    }
}

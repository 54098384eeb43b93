import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.file.Path;

/** Runs the applications of many runs in one JVM. Each line of standard input names the settings of an instance. */
public final class Host {
    public static void main(String[] arguments) throws IOException {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            var instance = new Instance(Path.of(line));
            new Thread(() -> run(instance), line).start();
        }
        Runtime.getRuntime().halt(0);
    }

    private static void run(Instance instance) {
        while (instance.hasWork()) {
            try {
                var constructor = Class.forName(instance.text("program")).getDeclaredConstructor(Instance.class);
                var application = (Application) constructor.newInstance(instance);
                if (instance.is("role", "producer")) {
                    application.produce();
                } else {
                    application.consume();
                }
            } catch (Exception | LinkageError error) {
                instance.report(error);
                Instance.sleep(Instance.RETRY_MS);
            }
        }
        instance.finish();
    }
}

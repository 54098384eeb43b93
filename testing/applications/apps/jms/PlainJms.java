import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.ArrayList;
import java.util.List;

/** Listeners or receive loops on one connection, each with its own session. */
final class PlainJms extends JmsApplication {
    private static final long RECEIVE_TIMEOUT_MS = 300;

    PlainJms(Instance instance) throws ReflectiveOperationException {
        super(instance);
    }

    @Override
    public void consume() throws JMSException, InterruptedException {
        try (Connection connection = factory.createConnection()) {
            if (instance.flag("topic")) {
                connection.setClientID(instance.text("client_id"));
            }
            connection.setExceptionListener(this::onError);

            // A late listener finds messages that the client has already prefetched.
            if (instance.number("late_ms") > 0) {
                connection.start();
            }
            var workers = new ArrayList<Worker>();
            for (String source : instance.list("sources")) {
                workers.add(new Worker(connection, source));
            }
            Instance.sleep(instance.number("late_ms"));

            if (instance.is("framework", "polling")) {
                poll(connection, workers);
            } else {
                listen(connection, workers);
            }
        }
    }

    private void listen(Connection connection, List<Worker> workers) throws JMSException {
        for (Worker worker : workers) {
            worker.consumer.setMessageListener(worker::onMessage);
        }
        connection.start();
        instance.ready();
        awaitEnd();
    }

    private void poll(Connection connection, List<Worker> workers) throws JMSException, InterruptedException {
        connection.start();
        instance.ready();

        var threads = workers.stream().map(worker -> new Thread(worker::poll)).toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
    }

    private final class Worker {
        private final Session session;
        private final MessageConsumer consumer;
        private final MessageProducer output;
        private final List<Integer> batch = new ArrayList<>();
        private Message latest;

        Worker(Connection connection, String source) throws JMSException {
            session = connection.createSession(isTransacted, mode);
            output = instance.flag("moves") ? session.createProducer(session.createQueue(instance.text("output"))) : null;
            if (instance.flag("topic")) {
                consumer = session.createDurableSubscriber(session.createTopic(source), source);
            } else {
                consumer = session.createConsumer(session.createQueue(source));
            }
        }

        void poll() {
            while (isActive()) {
                try {
                    Message message = consumer.receive(RECEIVE_TIMEOUT_MS);
                    if (message != null) {
                        onMessage(message);
                    } else if (!batch.isEmpty()) {
                        completeBatch();
                    }
                } catch (JMSException | RuntimeException error) {
                    onError(error);
                    abandonBatch();
                    Instance.sleep(Instance.RETRY_MS);
                }
            }

            // Closing the connection rolls back.
            if (isTransacted) {
                instance.recordAll("rolled-back", batch);
            }
        }

        void onMessage(Message message) {
            try {
                String body = ((TextMessage) message).getText();
                batch.add(instance.process(body, message.getJMSRedelivered()));
                latest = message;
                if (output != null) {
                    output.send(session.createTextMessage(body));
                }
                if (batch.size() >= instance.number("batch")) {
                    completeBatch();
                }
            } catch (JMSException | RuntimeException error) {
                if (!(error instanceof Instance.PlannedFailure)) {
                    onError(error);
                }
                if (acknowledgesAutomatically()) {
                    throw new IllegalStateException(error);
                }
                abandonBatch();
            }
        }

        private void completeBatch() throws JMSException {
            // If the commit throws, its messages are in doubt: neither committed nor rolled back.
            var messages = List.copyOf(batch);
            batch.clear();

            if (isTransacted) {
                session.commit();
                instance.recordAll("committed", messages);
            } else if (!acknowledgesAutomatically()) {
                latest.acknowledge();
            }
        }

        private void abandonBatch() {
            try {
                if (isTransacted) {
                    instance.recordAll("rolled-back", batch);
                    session.rollback();
                } else {
                    session.recover();
                }
            } catch (JMSException error) {
                // The session's state is unknown, so its next commit could cover the abandoned messages.
                instance.report(error);
                isBroken = true;
            }
            batch.clear();
        }
    }
}

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import jakarta.jms.Connection;
import jakarta.jms.DeliveryMode;
import jakarta.jms.Destination;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.QueueBrowser;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.TemporaryTopic;
import jakarta.jms.Topic;
import java.util.ArrayList;
import java.util.Enumeration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;

/**
 * The JMS application that one script describes. Each step has taken effect in the broker before the next one begins.
 *
 * <p>A subclass for each client adds what the JMS API leaves open.
 */
abstract class Application implements Branches.Provider {
    /** How long a broker gets for work that no response waits for, at the normal pace. */
    private static final int QUIET_MILLISECONDS = 40;
    private static final Map<String, Integer> MODES = Map.of(
        "auto", Session.AUTO_ACKNOWLEDGE,
        "client", Session.CLIENT_ACKNOWLEDGE,
        "dups-ok", Session.DUPS_OK_ACKNOWLEDGE,
        "transacted", Session.SESSION_TRANSACTED);

    /** The resource is null unless it is an XA session. */
    record OpenSession(Connection connection, Session jms, XAResource resource, List<Message> unacknowledged) { }

    /** The messages of a volatile consumer end with it or with its connection. */
    record OpenConsumer(OpenSession session, MessageConsumer jms, boolean isVolatile) { }

    final String script;
    final String prefix;
    final Map<String, Connection> connections = new TreeMap<>();
    final Map<String, OpenConsumer> consumers = new TreeMap<>();
    /** The broker's names of the queues that the script may have created. */
    final Set<String> queues = new TreeSet<>();
    private final Branches branches;
    private final Map<String, OpenSession> sessions = new TreeMap<>();
    private final Map<String, Destination> temporaries = new TreeMap<>();
    private JsonArray ports;
    /** The node of a cluster that the latest connection went to. A single broker stands for every node. */
    private int node;
    private int pace;
    /** How much longer a slow cluster takes for work that no response waits for. */
    private int lagMilliseconds;

    Application(String script) {
        this.script = script;
        prefix = script + "-";
        branches = new Branches(script, this);
    }

    /** Connects with the options of a step. Without any, a message stays in its queue until a step receives it. */
    abstract Connection newConnection(Step options) throws JMSException;

    abstract OpenSession newXaSession(Connection connection) throws JMSException;

    abstract int individualAcknowledgeMode();

    /** Makes a round trip, which follows the session's commands that have no response. */
    abstract void awaitBroker(OpenSession session) throws JMSException;

    /** Receives one message, or returns null if the broker has none for the consumer. */
    abstract Message next(OpenConsumer consumer) throws JMSException, InterruptedException;

    /** Receives the script's first dead letter, or returns null. */
    abstract Message takeDeadLetter(OpenSession session) throws JMSException, InterruptedException;

    /** Empties and deletes the script's queues and durable subscriptions, and returns the messages of each. */
    abstract JsonObject collectQueues() throws Exception;

    /** Called after the last step before a restart of the broker. */
    void beforeRestart() throws JMSException, InterruptedException { }

    /** Called before a step sends a new message or a dead letter. */
    abstract void beforeSend(Step step, Message message) throws JMSException;

    JsonArray observe(List<Message> messages) throws JMSException {
        return Observe.messages(messages);
    }

    JsonObject observe(Exception error) {
        return Observe.error(error);
    }

    @Override
    public XAResource newResource(Connection connection) throws JMSException {
        return newXaSession(connection).resource();
    }

    void setBroker(JsonArray ports, int pace, int lagMilliseconds) {
        this.ports = ports;
        this.pace = pace;
        this.lagMilliseconds = lagMilliseconds;
    }

    JsonElement run(Step step) throws InterruptedException {
        try {
            return step.text("session") == null ? runOutsideSession(step) : runInSession(step);
        } catch (Step.Skipped skipped) {
            return Observe.SKIPPED;
        } catch (JMSException | XAException error) {
            return observe(error);
        }
    }

    JsonElement runOutsideSession(Step step) throws JMSException, XAException, InterruptedException {
        switch (step.text("do")) {
            case "connect" -> connect(step);
            case "disconnect" -> disconnect(step.find("connection", connections));
            case "receive" -> {
                return observe(receive(step.find("consumer", consumers), step.number("count", 1)));
            }
            case "close-consumer" -> closeConsumer(step);
            case "delete-temporary" -> deleteTemporary(step.find("name", temporaries));
            case "restart" -> forgetConnections();
            default -> throw new IllegalArgumentException("unknown step " + step.fields());
        }
        return Observe.OK;
    }

    private JsonElement runInSession(Step step) throws JMSException, XAException, InterruptedException {
        if (step.text("do").equals("open-session")) {
            openSession(step);
            return Observe.OK;
        }

        OpenSession session = step.find("session", sessions);
        if (step.text("do").equals("close-session")) {
            closeSession(session);
            return Observe.OK;
        }

        try {
            return work(step, session);
        } finally {
            awaitBroker(session);
        }
    }

    JsonElement work(Step step, OpenSession session) throws JMSException, XAException, InterruptedException {
        switch (step.text("do")) {
            case "send" -> send(step, session);
            case "consume" -> consume(step, session);
            case "browse" -> {
                Queue queue = (Queue) destination(step.text("from"), session.jms());
                return observe(browse(step, session, queue));
            }
            case "acknowledge" -> acknowledge(session, step.number("index", 0));
            case "recover" -> {
                session.unacknowledged().clear();
                session.jms().recover();
            }
            case "commit" -> session.jms().commit();
            case "rollback" -> session.jms().rollback();
            case "unsubscribe" -> session.jms().unsubscribe(prefix + step.text("subscription"));
            case "create-temporary" -> createTemporary(step.text("name"), session.jms());
            case "retry-dead-letter" -> {
                return retryDeadLetter(step, session);
            }
            default -> {
                Step.skipUnless(session.resource() != null);
                return branches.run(step, session.connection(), session.resource());
            }
        }
        return Observe.OK;
    }

    int quietMilliseconds() {
        return (QUIET_MILLISECONDS + lagMilliseconds) * pace;
    }

    void awaitQuiet() throws InterruptedException {
        Thread.sleep(quietMilliseconds());
    }

    String brokerUrl() {
        return "tcp://127.0.0.1:" + ports.get(node % ports.size());
    }

    private void connect(Step step) throws JMSException {
        Step.skipUnless(!connections.containsKey(step.text("connection")));

        node = step.number("node", 0);
        Connection connection = newConnection(step);
        try {
            if (step.text("clientId") != null) {
                connection.setClientID(prefix + step.text("clientId"));
            }
            connection.start();
        } catch (JMSException error) {
            connection.close();
            throw error;
        }
        connections.put(step.text("connection"), connection);
    }

    private void disconnect(Connection connection) throws JMSException, XAException, InterruptedException {
        try {
            for (OpenSession session : sessions.values()) {
                if (session.connection() == connection) {
                    branches.delist(session.resource());
                }
            }
            branches.rollBackUnprepared(connection);
        } finally {
            forget(connection);
            close(connection);
            awaitQuiet();
        }
    }

    void close(Connection connection) throws JMSException, InterruptedException {
        connection.close();
    }

    /** Forgets a connection that has ended, with all that it had open. */
    void forget(Connection connection) {
        branches.forgetUnprepared(connection);
        connections.values().remove(connection);
        sessions.values().removeIf(session -> session.connection() == connection);
        consumers.values().removeIf(consumer -> consumer.session().connection() == connection);
    }

    /** Releases the connections that a restart of the broker has broken. */
    private void forgetConnections() throws JMSException {
        temporaries.clear();
        for (Connection connection : List.copyOf(connections.values())) {
            forget(connection);
            releaseBroken(connection);
        }
    }

    void releaseBroken(Connection connection) throws JMSException {
        connection.close();
    }

    private void openSession(Step step) throws JMSException {
        Step.skipUnless(!sessions.containsKey(step.text("session")));
        Connection connection = step.find("connection", connections);

        OpenSession session;
        if (step.text("mode").equals("xa")) {
            session = newXaSession(connection);
        } else {
            int mode = step.text("mode").equals("individual") ? individualAcknowledgeMode() : MODES.get(step.text("mode"));
            session = new OpenSession(connection, connection.createSession(mode), null, new ArrayList<>());
        }
        sessions.put(step.text("session"), session);
    }

    void closeSession(OpenSession session) throws JMSException, XAException, InterruptedException {
        try {
            branches.delist(session.resource());
        } finally {
            sessions.values().removeIf(other -> other == session);
            consumers.values().removeIf(consumer -> consumer.session() == session);
            session.jms().close();
            awaitQuiet();
        }
    }

    /** The name tells the kind, as in queue1, topic1, temporary-queue1 and temporary-topic1. */
    private Destination destination(String name, Session session) throws JMSException {
        if (name.startsWith("queue")) {
            queues.add(prefix + name);
            return session.createQueue(prefix + name);
        }
        if (name.startsWith("topic")) {
            return session.createTopic(prefix + name);
        }

        Step.skipUnless(temporaries.containsKey(name));
        return temporaries.get(name);
    }

    private void createTemporary(String name, Session session) throws JMSException {
        temporaries.put(name, name.startsWith("temporary-queue") ? session.createTemporaryQueue() : session.createTemporaryTopic());
    }

    private static void deleteTemporary(Destination destination) throws JMSException {
        if (destination instanceof TemporaryQueue queue) {
            queue.delete();
        } else {
            ((TemporaryTopic) destination).delete();
        }
    }

    private void send(Step step, OpenSession session) throws JMSException {
        Message message = session.jms().createTextMessage(step.text("body") + ".".repeat(step.number("padding", 0)));
        message.setStringProperty("script", script);
        message.setStringProperty("name", step.text("body"));
        if (step.text("color") != null) {
            message.setStringProperty("color", step.text("color"));
        }
        if (step.text("size") != null) {
            message.setIntProperty("size", step.number("size", 0));
        }
        if (step.text("id") != null) {
            message.setStringProperty(Observe.DUPLICATE_ID, step.text("id"));
        }

        beforeSend(step, message);

        int mode = step.flag("nonPersistent") ? DeliveryMode.NON_PERSISTENT : DeliveryMode.PERSISTENT;
        try (MessageProducer producer = session.jms().createProducer(destination(step.text("to"), session.jms()))) {
            producer.send(message, mode, step.number("priority", Message.DEFAULT_PRIORITY), 0);
        }
        branches.noteWork(session.resource());
    }

    void consume(Step step, OpenSession session) throws JMSException, InterruptedException {
        Step.skipUnless(!consumers.containsKey(step.text("consumer")));

        Session jms = session.jms();
        Destination from = destination(step.text("from"), jms);
        String selector = step.text("selector");
        String subscription = prefix + step.text("subscription");
        boolean isDurable = step.flag("durable");

        MessageConsumer consumer;
        if (step.flag("shared") && isDurable) {
            consumer = jms.createSharedDurableConsumer((Topic) from, subscription, selector);
        } else if (step.flag("shared")) {
            consumer = jms.createSharedConsumer((Topic) from, subscription, selector);
        } else if (isDurable) {
            consumer = jms.createDurableConsumer((Topic) from, subscription, selector, step.flag("noLocal"));
        } else {
            consumer = jms.createConsumer(from, selector, step.flag("noLocal"));
        }

        boolean isVolatile = !isDurable && !step.text("from").startsWith("queue");
        consumers.put(step.text("consumer"), new OpenConsumer(session, consumer, isVolatile));
    }

    void closeConsumer(Step step) throws JMSException, InterruptedException {
        OpenConsumer consumer = step.find("consumer", consumers);
        consumers.remove(step.text("consumer"));
        consumer.jms().close();
        awaitQuiet();
    }

    List<Message> receive(OpenConsumer consumer, int count) throws JMSException, InterruptedException {
        List<Message> messages = new ArrayList<>();
        while (messages.size() < count) {
            Message message = next(consumer);
            if (message == null) {
                break;
            }
            messages.add(message);
            branches.noteWork(consumer.session().resource());
        }

        consumer.session().unacknowledged().addAll(messages);
        awaitBroker(consumer.session());
        return messages;
    }

    List<Message> browse(Step step, OpenSession session, Queue queue) throws JMSException, InterruptedException {
        return browse(session.jms(), queue, step.text("selector"));
    }

    static List<Message> browse(Session session, Queue queue, String selector) throws JMSException {
        List<Message> messages = new ArrayList<>();
        try (QueueBrowser browser = session.createBrowser(queue, selector)) {
            Enumeration<?> enumeration = browser.getEnumeration();
            while (enumeration.hasMoreElements()) {
                messages.add((Message) enumeration.nextElement());
            }
        }
        return messages;
    }

    private static void acknowledge(OpenSession session, int index) throws JMSException {
        List<Message> messages = session.unacknowledged();
        Step.skipUnless(!messages.isEmpty());

        messages.remove(index % messages.size()).acknowledge();
    }

    /** Receives a dead letter and sends it on, as an operator's tool does. */
    private JsonElement retryDeadLetter(Step step, OpenSession session) throws JMSException, InterruptedException {
        Destination to = destination(step.text("to"), session.jms());
        awaitQuiet();

        Message letter = takeDeadLetter(session);
        Step.skipUnless(letter != null);
        JsonElement seen = observe(List.of(letter)).get(0);
        beforeSend(step, letter);

        try (MessageProducer producer = session.jms().createProducer(to)) {
            producer.send(letter);
        }
        return seen;
    }

    /** Receives everything that is left, and deletes the script's queues. */
    JsonElement finish() throws Exception {
        JsonObject seen = new JsonObject();
        try {
            for (Map.Entry<String, OpenConsumer> entry : consumers.entrySet()) {
                if (entry.getValue().isVolatile()) {
                    seen.add(entry.getKey(), observe(receive(entry.getValue(), Integer.MAX_VALUE)));
                }
            }
            for (Connection connection : List.copyOf(connections.values())) {
                disconnect(connection);
            }
            collectLeftovers(seen);
        } catch (JMSException | XAException error) {
            seen.add("failure", observe(error));
        }
        return seen;
    }

    private void collectLeftovers(JsonObject seen) throws Exception {
        try (Connection connection = newConnection(Step.EMPTY)) {
            connection.start();
            branches.commitPrepared(connection);

            awaitQuiet();
            seen.add("deadLetters", observe(DeadLetters.takeAll(connection.createSession(), script)));
        }

        seen.add("queues", collectQueues());
    }
}

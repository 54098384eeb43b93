import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import jakarta.jms.Connection;
import jakarta.jms.InvalidClientIDException;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.Topic;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.UUID;
import java.util.function.Predicate;
import javax.transaction.xa.XAException;
import javax.transaction.xa.Xid;
import org.apache.activemq.ActiveMQConnection;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.ActiveMQMessageConsumer;
import org.apache.activemq.ActiveMQPrefetchPolicy;
import org.apache.activemq.ActiveMQSession;
import org.apache.activemq.RedeliveryPolicy;
import org.apache.activemq.command.ActiveMQMessage;
import org.apache.activemq.command.ActiveMQQueue;
import org.apache.activemq.command.FlushCommand;
import org.apache.activemq.command.XATransactionId;

/** The application on activemq-client, the client of ActiveMQ Classic. */
public final class OpenWireApplication extends Application {
    private static final int MAX_RELEASE_ATTEMPTS = 200;

    /** A durable subscription, with the step that has opened it most recently. */
    private record Subscription(String clientId, Step step) { }

    private final Histories histories = new Histories();
    /** Includes the consumers that the script has closed, because the client may defer that. */
    private final Map<OpenConsumer, ConsumerRecorder> recorders = new IdentityHashMap<>();
    private final Map<String, Subscription> subscriptions = new TreeMap<>();
    /** The position of the current step in the script. */
    private int position = -1;

    private OpenWireApplication(String script) {
        super(script);
    }

    public static void main(String[] args) throws Exception {
        new Commands(OpenWireApplication::new).serve();
    }

    @Override
    Connection newConnection(Step options) throws JMSException {
        ActiveMQConnectionFactory factory = new ActiveMQConnectionFactory(brokerUrl());
        // Each connection stands for a process of its own, which a cut ends.
        factory.setConnectionIDPrefix("ID:" + UUID.randomUUID());
        factory.getPrefetchPolicy().setAll(options.number("prefetch", 0));
        factory.getPrefetchPolicy().setQueueBrowserPrefetch(ActiveMQPrefetchPolicy.DEFAULT_QUEUE_BROWSER_PREFETCH);
        factory.setMessagePrioritySupported(options.flag("messagePrioritySupported"));
        factory.setOptimizeAcknowledge(options.flag("optimizeAcknowledge"));
        factory.setTransactedIndividualAck(options.flag("transactedIndividualAck"));
        factory.setRedeliveryPolicy(redeliveryPolicy(RedeliveryPolicy.NO_MAXIMUM_REDELIVERIES));

        // These leave nothing to a timer or to another thread.
        factory.setOptimizeAcknowledgeTimeOut(0);
        factory.setAlwaysSyncSend(true);
        factory.setAlwaysSessionAsync(false);
        factory.setDispatchAsync(false);
        return factory.createConnection();
    }

    private static RedeliveryPolicy redeliveryPolicy(int maximumRedeliveries) {
        RedeliveryPolicy policy = new RedeliveryPolicy();
        policy.setInitialRedeliveryDelay(0);
        policy.setRedeliveryDelay(0);
        policy.setMaximumRedeliveries(maximumRedeliveries);
        return policy;
    }

    /** An XAConnection has only XA sessions. Like the resource adapter, this uses the resource of an ordinary session. */
    @Override
    OpenSession newXaSession(Connection connection) throws JMSException {
        ActiveMQSession session = (ActiveMQSession) connection.createSession();
        return new OpenSession(connection, session, session.getTransactionContext(), new ArrayList<>());
    }

    @Override
    public Xid newXid(byte[] globalId, byte[] qualifier) {
        XATransactionId xid = new XATransactionId();
        xid.setFormatId(1);
        xid.setGlobalTransactionId(globalId);
        xid.setBranchQualifier(qualifier);
        return xid;
    }

    @Override
    int individualAcknowledgeMode() {
        return ActiveMQSession.INDIVIDUAL_ACKNOWLEDGE;
    }

    @Override
    void awaitBroker(OpenSession session) throws JMSException {
        roundTrip(session.connection());
    }

    private static void roundTrip(Connection connection) throws JMSException {
        ((ActiveMQConnection) connection).syncSendPacket(new FlushCommand());
    }

    private static boolean prefetches(Connection connection) {
        return ((ActiveMQConnection) connection).getPrefetchPolicy().getQueuePrefetch() > 0;
    }

    /** OpenWire has no way to ask whether the broker has filled the buffers of a connection. */
    private void awaitPrefetch(Connection connection) throws JMSException, InterruptedException {
        roundTrip(connection);
        awaitQuiet();
        roundTrip(connection);
    }

    @Override
    JsonElement run(Step step) throws InterruptedException {
        position++;
        return super.run(step);
    }

    /** Unlike the JMS setters, this one also works for a received message. */
    @Override
    void beforeSend(Step step, Message message) throws JMSException {
        ((ActiveMQMessage) message).setObjectProperty(Histories.SENT_AT, position, false);
    }

    @Override
    JsonElement runOutsideSession(Step step) throws JMSException, XAException, InterruptedException {
        switch (step.text("do")) {
            case "cut" -> cut(step.find("connection", connections));
            case "exhaust-redeliveries" -> exhaustRedeliveries(step.find("consumer", consumers));
            default -> {
                return super.runOutsideSession(step);
            }
        }
        return Observe.OK;
    }

    /** Makes the client give up at the next rollback. With a fixed limit, that moment would depend on the broker's count. */
    private void exhaustRedeliveries(OpenConsumer consumer) throws JMSException {
        client(consumer).setRedeliveryPolicy(redeliveryPolicy(0));
        recorders.get(consumer).onGiveUp();
    }

    @Override
    JsonElement work(Step step, OpenSession session) throws JMSException, XAException, InterruptedException {
        if (step.text("do").equals("acknowledge") && session.jms().getAcknowledgeMode() == Session.CLIENT_ACKNOWLEDGE) {
            awaitPrefetch(session.connection());
            for (ConsumerRecorder recorder : openConsumers(open -> open.session == session.jms())) {
                recorder.onRange();
            }
        }

        // A message with a priority could overtake those that the broker has not dispatched yet.
        boolean mayOvertake = step.text("priority") != null && prefetches(session.connection());
        // The client refuses a temporary destination until an advisory has announced it.
        boolean needsAdvisory = step.text("to") != null && step.text("to").startsWith("temporary");
        if (mayOvertake || needsAdvisory) {
            awaitPrefetch(session.connection());
        }
        return super.work(step, session);
    }

    private static ActiveMQMessageConsumer client(OpenConsumer consumer) {
        return (ActiveMQMessageConsumer) consumer.jms();
    }

    private List<ConsumerRecorder> openConsumers(Predicate<ConsumerRecorder> filter) {
        return recorders.values().stream().filter(recorder -> Buffers.isOpen(recorder.consumer)).filter(filter).toList();
    }

    @Override
    void consume(Step step, OpenSession session) throws JMSException, InterruptedException {
        String clientId = session.connection().getClientID();
        String source = source(step, clientId);

        // Consumers that prefetch would race, and one that has closed in a transaction is still there.
        if (!step.flag("durable") && prefetches(session.connection())) {
            Step.skipUnless(openConsumers(rival -> rival.source.equals(source)).isEmpty());
        }

        super.consume(step, session);
        OpenConsumer consumer = consumers.get(step.text("consumer"));
        recorders.put(consumer, new ConsumerRecorder(source, consumer, histories));
        if (step.flag("durable")) {
            subscriptions.put(source, new Subscription(clientId, step));
        }
    }

    private String source(Step step, String clientId) {
        if (step.flag("durable")) {
            return clientId.replace(prefix, "") + "." + step.text("subscription");
        }
        return step.text("from").contains("queue") ? step.text("from") : step.text("consumer");
    }

    @Override
    List<Message> receive(OpenConsumer consumer, int count) throws JMSException, InterruptedException {
        client(consumer).setRedeliveryPolicy(redeliveryPolicy(RedeliveryPolicy.NO_MAXIMUM_REDELIVERIES));
        awaitPrefetch(consumer.session().connection());
        return super.receive(consumer, count);
    }

    @Override
    Message next(OpenConsumer consumer) throws JMSException, InterruptedException {
        Message message = poll(consumer.session().connection(), consumer.jms());
        if (message != null) {
            recorders.get(consumer).onReceive(message);
        }
        return message;
    }

    /** Asks twice even without prefetch, because Classic may answer while it still loads messages. */
    private Message poll(Connection connection, MessageConsumer consumer) throws JMSException, InterruptedException {
        Message message = consumer.receiveNoWait();
        if (message != null) {
            return message;
        }

        awaitPrefetch(connection);
        return consumer.receiveNoWait();
    }

    /** Uses a new session, because the client's browser commits its session. */
    @Override
    List<Message> browse(Step step, OpenSession session, Queue queue) throws JMSException, InterruptedException {
        awaitPrefetch(session.connection());
        try (Session browsing = session.connection().createSession()) {
            List<Message> messages = browse(browsing, queue, step.text("selector"));
            for (Message message : messages) {
                histories.noteDelivery(step.text("from"), message);
            }
            return messages;
        }
    }

    /** Uses a new connection, whose consumer neither prefetches nor outlives its close. */
    @Override
    Message takeDeadLetter(OpenSession session) throws JMSException {
        try (Connection connection = newConnection(Step.EMPTY)) {
            connection.start();
            return DeadLetters.takeFirst(connection.createSession(), script);
        }
    }

    @Override
    JsonArray observe(List<Message> messages) throws JMSException {
        JsonArray seen = new JsonArray();
        for (Message message : messages) {
            seen.add(histories.observe(message));
        }
        return seen;
    }

    private void recordClose(Connection connection, Predicate<ConsumerRecorder> isClosing) throws JMSException, InterruptedException {
        awaitPrefetch(connection);
        List<ConsumerRecorder> closing = openConsumers(isClosing);
        for (ConsumerRecorder recorder : closing) {
            recorder.onClose(closing);
        }
    }

    private void recordLoss(Connection connection) throws JMSException, InterruptedException {
        awaitPrefetch(connection);
        for (ConsumerRecorder recorder : openConsumers(open -> open.connection == connection)) {
            recorder.onLoss();
        }
    }

    @Override
    void closeConsumer(Step step) throws JMSException, InterruptedException {
        OpenConsumer consumer = step.find("consumer", consumers);
        recordClose(consumer.session().connection(), open -> open.consumer == consumer.jms());
        super.closeConsumer(step);
        awaitBroker(consumer.session());
    }

    @Override
    void closeSession(OpenSession session) throws JMSException, XAException, InterruptedException {
        recordClose(session.connection(), open -> open.session == session.jms());
        super.closeSession(session);
        awaitBroker(session);
    }

    @Override
    void close(Connection connection) throws JMSException, InterruptedException {
        recordClose(connection, open -> open.connection == connection);
        connection.close();
    }

    private void cut(Connection connection) throws JMSException, InterruptedException {
        String clientId = connection.getClientID();
        recordLoss(connection);

        try {
            ((ActiveMQConnection) connection).getTransport().narrow(Socket.class).close();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        forget(connection);
        releaseBroken(connection);
        awaitRelease(clientId);
    }

    /** A broker frees the client id when it has cleaned up after the connection. */
    private void awaitRelease(String clientId) throws JMSException, InterruptedException {
        for (int attempt = 1; ; attempt++) {
            awaitQuiet();
            try (Connection probe = newConnection(Step.EMPTY)) {
                probe.setClientID(clientId);
                return;
            } catch (InvalidClientIDException taken) {
                if (attempt == MAX_RELEASE_ATTEMPTS) {
                    throw taken;
                }
            }
        }
    }

    @Override
    void beforeRestart() throws JMSException, InterruptedException {
        for (Connection connection : connections.values()) {
            recordLoss(connection);
        }
    }

    @Override
    void releaseBroken(Connection connection) {
        recorders.values().removeIf(recorder -> recorder.connection == connection);
        try {
            connection.close();
        } catch (JMSException expected) {
            // The client frees its resources although it cannot reach the broker.
        }
    }

    @Override
    JsonObject collectQueues() throws JMSException, InterruptedException {
        JsonObject seen = new JsonObject();
        try (ActiveMQConnection connection = (ActiveMQConnection) newConnection(Step.EMPTY)) {
            connection.start();
            Session session = connection.createSession();
            for (String name : queues) {
                ActiveMQQueue queue = new ActiveMQQueue(name);
                String source = name.replace(prefix, "");
                seen.add(source, drain(source, connection, session.createConsumer(queue)));
                connection.destroyDestination(queue);
            }
        }

        for (Map.Entry<String, Subscription> entry : subscriptions.entrySet()) {
            seen.add(entry.getKey(), collectSubscription(entry.getKey(), entry.getValue()));
        }
        return seen;
    }

    private JsonArray collectSubscription(String source, Subscription subscription) throws JMSException, InterruptedException {
        Step step = subscription.step();
        String name = prefix + step.text("subscription");

        try (Connection connection = newConnection(Step.EMPTY)) {
            connection.setClientID(subscription.clientId());
            connection.start();

            Session session = connection.createSession();
            Topic topic = session.createTopic(prefix + step.text("from"));
            MessageConsumer consumer = session.createDurableConsumer(topic, name, step.text("selector"), step.flag("noLocal"));
            JsonArray seen = drain(source, connection, consumer);
            session.unsubscribe(name);
            return seen;
        }
    }

    private JsonArray drain(String source, Connection connection, MessageConsumer consumer) throws JMSException, InterruptedException {
        List<Message> messages = new ArrayList<>();
        try (consumer) {
            for (Message message = poll(connection, consumer); message != null; message = poll(connection, consumer)) {
                histories.noteDelivery(source, message);
                messages.add(message);
            }
        }
        return observe(messages);
    }
}
